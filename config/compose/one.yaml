# One broker. Programs on the host connect to localhost:9092, other services in this file to kafka:9092.
#
#   docker compose -f config/compose/one.yaml up
services:
  kafka:
    image: dohle
    ports: ["9092:9092"]
    volumes: ["data:/data"]
volumes:
  data:
