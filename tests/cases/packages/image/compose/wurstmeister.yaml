# One broker for wurstmeister's image, which creates its topics itself. ZooKeeper's service is left out.
services:
  kafka:
    image: odradek:test
    ports: ["29092:9092"]
    volumes: ["data:/kafka"]
    environment:
      KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
      KAFKA_ADVERTISED_HOST_NAME: 127.0.0.1
      KAFKA_ADVERTISED_PORT: 29092
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_CREATE_TOPICS: orders:3:1,prices:1:1:compact
    healthcheck:
      test: ["CMD-SHELL", "echo > /dev/tcp/localhost/9092"]
      retries: 100
volumes:
  data:
