// Logs in to a secured cluster with KafkaJS in several ways, and produces and consumes after each login.
//
//   secured.js PLAN
//
// PLAN is a JSON file with the authority's certificate, a topic and the logins. The program prints `login N accepted` or
// `login N refused` for each; the latter only for KafkaJS's error of authentication. Any other error ends it.

const { randomUUID } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { Kafka, Partitioners, logLevel } = require("kafkajs");

/**
 * `mechanism` is empty for a certificate. With OAUTHBEARER, `password` is the token.
 * @typedef {{bootstrap: string, mechanism: string, user: string, password: string, key_store: string}} Login
 * @typedef {{authority: string, topic: string, logins: Login[]}} Plan
 */

/**
 * @param {Login} login
 * @returns {import("kafkajs").SASLOptions | undefined}
 */
function sasl({ mechanism, user: username, password }) {
  switch (mechanism) {
    case "PLAIN":
      return { mechanism: "plain", username, password };
    case "SCRAM-SHA-256":
      return { mechanism: "scram-sha-256", username, password };
    case "SCRAM-SHA-512":
      return { mechanism: "scram-sha-512", username, password };
    case "OAUTHBEARER":
      return { mechanism: "oauthbearer", oauthBearerProvider: async () => ({ value: password }) };
    default:
      return undefined;
  }
}

/**
 * Returns when the produced record is consumed.
 * @param {Plan} plan
 * @param {Login} login
 */
async function roundTrip({ authority, topic }, login) {
  const own = login.mechanism ? {} : { key: readFileSync(login.key_store), cert: readFileSync(login.key_store) };
  const ssl = { ca: readFileSync(authority), ...own };
  const kafka = new Kafka({ brokers: login.bootstrap.split(","), ssl, sasl: sasl(login), logLevel: logLevel.NOTHING });
  const value = randomUUID();
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  try {
    await producer.connect();
    await producer.send({ topic, messages: [{ value }] });
  } finally {
    await producer.disconnect();
  }
  const consumer = kafka.consumer({ groupId: `${topic}-${value}`, maxWaitTimeInMs: 50 });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
    const running = consumer.run({
      eachMessage: async ({ message }) => {
        if (message.value?.toString() === value) resolve(undefined);
      },
    });
    running.catch(reject);
  });
  await consumer.disconnect();
}

async function main() {
  /** @type {Plan} */
  const plan = JSON.parse(readFileSync(process.argv[2], "utf8"));
  for (const [number, login] of plan.logins.entries()) {
    try {
      await roundTrip(plan, login);
      console.log(`login ${number} accepted`);
    } catch (error) {
      if (!(error instanceof Error && error.name === "KafkaJSSASLAuthenticationError")) throw error;
      console.log(`login ${number} refused`);
    }
  }
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
