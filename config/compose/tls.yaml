# One broker with TLS and passwords. Programs on the host connect to localhost:9093, other services in this file to kafka:9093, as
# the user admin with the password in secrets/first-users. The console is at https://localhost:9404/console, with the same login.
#
# Create the password and the certificate first. Clients have to trust server.pem.
#
#   mkdir -p config/compose/secrets
#   echo "SCRAM-SHA-256=[name=admin,password=$(openssl rand -hex 16)]" > config/compose/secrets/first-users
#   openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=kafka -addext subjectAltName=DNS:kafka,DNS:localhost \
#       -keyout config/compose/secrets/key.pem -out config/compose/secrets/server.pem
#   cat config/compose/secrets/key.pem config/compose/secrets/server.pem > config/compose/secrets/keystore.pem
#   docker compose -f config/compose/tls.yaml up
services:
  kafka:
    image: dohle
    environment:
      KAFKA_LISTENERS: SASL_SSL://:9093
      # Both names are in the certificate: kafka for other services, localhost for programs on the host.
      KAFKA_ADVERTISED_LISTENERS: SASL_SSL://kafka:9093
      KAFKA_ADVERTISED_PUBLISHED_HOST: localhost
      KAFKA_SSL_KEYSTORE_FILENAME: keystore.pem
      KAFKA_SASL_ENABLED_MECHANISMS: SCRAM-SHA-256
      KAFKA_SCRAM_FIRST_USERS_FILE: /etc/kafka/secrets/first-users
      KAFKA_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
      KAFKA_SUPER_USERS: User:admin
      KAFKA_HTTP_TLS: "true"
    ports: ["127.0.0.1:9093:9093", "127.0.0.1:9404:9404"]
    volumes: ["data:/data", "./secrets:/etc/kafka/secrets:ro"]
volumes:
  data:
