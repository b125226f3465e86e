#!/bin/sh
# The name "counter" leads to the other service of the stack.
visits=$(wget -qO- http://counter:8000/cgi-bin/count) || visits="unknown"
printf 'Content-Type: text/plain\n\nHello from %s. Visits: %s\n' "$(hostname)" "$visits"
