// Run with `odradek dev -- node --test`.
const assert = require("node:assert");
const test = require("node:test");
const { Kafka } = require("kafkajs");

test("an order is stored", async (t) => {
  const producer = new Kafka({ brokers: process.env.BOOTSTRAP.split(",") }).producer();
  t.after(() => producer.disconnect());
  await producer.connect();
  const [stored] = await producer.send({ topic: "orders", messages: [{ value: "book" }] });
  assert.equal(stored.baseOffset, "0");
});
