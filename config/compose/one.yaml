# One broker. Programs on the host connect to localhost:9092, other services in this file to kafka:9092.
# The console is at http://localhost:9404/console. To require a login as admin, set KAFKA_CONSOLE_PASSWORD.
#
#   docker compose -f config/compose/one.yaml up
services:
  kafka:
    image: dohle
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9404:9404"]
    # Optional: topics to create, as NAME:PARTITIONS:REPLICAS:CONFIG=VALUE.
    # environment:
    #   KAFKA_CREATE_TOPICS: "orders:6:1:retention.ms=7d,prices:1:1:compact"
    volumes: ["data:/data"]
volumes:
  data:
