# Three brokers. Programs on the host connect to localhost:9092, other services in this file to kafka-1:9092.
# The console is at http://localhost:9404/console. To require a login as admin, set KAFKA_CONSOLE_PASSWORD on every broker.
#
#   docker compose -f config/compose/three.yaml up
#
# The host reaches all brokers as localhost, so each broker has its own port, with the same number inside and outside.
x-options: &options
  KAFKA_ENSEMBLE_VOTERS: 1@kafka-1:9192,2@kafka-2:9192,3@kafka-3:9192
  # Peer connections need no authentication here: only the services in this file are on this network.
  KAFKA_ENSEMBLE_PLAINTEXT: "true"
services:
  kafka-1:
    image: dohle
    environment: {<<: *options, KAFKA_NODE_ID: 1, KAFKA_LISTENERS: "PLAINTEXT://:9092"}
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9404:9404"]
    volumes: ["data-1:/data"]
  kafka-2:
    image: dohle
    environment: {<<: *options, KAFKA_NODE_ID: 2, KAFKA_LISTENERS: "PLAINTEXT://:9093"}
    ports: ["127.0.0.1:9093:9093"]
    volumes: ["data-2:/data"]
  kafka-3:
    image: dohle
    environment: {<<: *options, KAFKA_NODE_ID: 3, KAFKA_LISTENERS: "PLAINTEXT://:9094"}
    ports: ["127.0.0.1:9094:9094"]
    volumes: ["data-3:/data"]
volumes:
  data-1:
  data-2:
  data-3:
