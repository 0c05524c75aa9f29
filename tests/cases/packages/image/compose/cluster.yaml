# Three combined nodes for Confluent's image, with read-only roots and the image's own start script.
x-node: &node
  image: odradek:test
  read_only: true
  command: /etc/confluent/docker/run
  healthcheck:
    test: ["CMD-SHELL", "kafka-cluster cluster-id --bootstrap-server localhost:9092 | grep -q q1Sh"]
    retries: 100
x-variables: &variables
  CLUSTER_ID: q1Sh-9_ISia_zwGINzRvyQ
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LISTENERS: DOCKER://:9092,HOST://:29092,CONTROLLER://:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: DOCKER:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: DOCKER
  KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
services:
  kafka-1:
    <<: *node
    ports: ["29092:29092"]
    volumes: ["data-1:/var/lib/kafka/data"]
    environment:
      <<: *variables
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: DOCKER://kafka-1:9092,HOST://127.0.0.1:29092
  kafka-2:
    <<: *node
    ports: ["29093:29092"]
    volumes: ["data-2:/var/lib/kafka/data"]
    environment:
      <<: *variables
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: DOCKER://kafka-2:9092,HOST://127.0.0.1:29093
  kafka-3:
    <<: *node
    ports: ["29094:29092"]
    volumes: ["data-3:/var/lib/kafka/data"]
    environment:
      <<: *variables
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: DOCKER://kafka-3:9092,HOST://127.0.0.1:29094
  setup:
    image: odradek:test
    depends_on: [kafka-1, kafka-2, kafka-3]
    command: >-
      bash -c "cub kafka-ready -b kafka-1:9092 3 120 &&
      kafka-topics --bootstrap-server kafka-1:9092 --create --if-not-exists --topic orders --partitions 3 --replication-factor 3"
volumes:
  data-1:
  data-2:
  data-3:
