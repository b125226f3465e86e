#!/bin/sh
# Record one visit, and answer with the number of visits.
date >>/data/visits
printf 'Content-Type: text/plain\n\n%s\n' "$(wc -l </data/visits)"
