FROM swarm/demo
COPY page.sh /www/cgi-bin/index.cgi
RUN chmod +x /www/cgi-bin/index.cgi
