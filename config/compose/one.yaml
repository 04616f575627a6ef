# One broker. Programs on the host connect to localhost:9092, other services in this file to kafka:9092.
#
#   docker compose -f config/compose/one.yaml up
services:
  kafka:
    image: dohle
    ports: ["9092:9092"]
    # Optional: topics to create, as NAME:PARTITIONS:REPLICAS:CONFIG=VALUE.
    # environment:
    #   KAFKA_CREATE_TOPICS: "orders:6:1:retention.ms=7d,prices:1:1:compact"
    volumes: ["data:/data"]
volumes:
  data:
