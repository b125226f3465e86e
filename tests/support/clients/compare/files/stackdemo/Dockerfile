FROM alpine
WORKDIR /code
COPY . .
RUN echo built >/built
