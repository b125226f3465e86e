services:
  web: { image: acme/stackdemo, build: ., ports: ["8000:80"] }
  redis: { image: "redis:alpine" }
