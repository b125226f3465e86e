FROM debian:13-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends python3 python3-psycopg2 wget \
    && rm -rf /var/lib/apt/lists
WORKDIR /app
ENV PYTHONUNBUFFERED=1
USER nobody
CMD ["python3", "web.py"]
# The code comes last, so that a change repeats only this step.
COPY . /app
