# One broker for Confluent's image with ZooKeeper, whose service is left out. The set-up service does not wait for its health.
services:
  kafka:
    image: odradek:test
    ports: ["29092:29092"]
    volumes: ["data:/var/lib/kafka/data"]
    environment:
      KAFKA_BROKER_ID: 1
      KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092,PLAINTEXT_HOST://127.0.0.1:29092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_AUTHORIZER_CLASS_NAME: kafka.security.authorizer.AclAuthorizer
      KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND: "true"
      KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE: "false"
      KAFKA_JMX_PORT: 9101
    healthcheck:
      test: ["CMD-SHELL", "nc -z localhost 9092 || exit 1"]
      retries: 100
  setup:
    image: odradek:test
    depends_on: [kafka]
    entrypoint: ["/bin/sh", "-c"]
    command:
      - |
        set -e
        cub kafka-ready -b kafka:9092 1 60
        kafka-topics --bootstrap-server kafka:9092 --create --if-not-exists --topic orders --partitions 3
        kafka-topics --bootstrap-server kafka:9092 --list | grep -x orders
volumes:
  data:
