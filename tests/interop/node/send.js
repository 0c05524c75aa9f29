// A producer with KafkaJS for tests/cases/clients/differences.rs, which describes what it does and prints.
//
// send.js BOOTSTRAP TOPIC FILE
'use strict'

const { readFileSync } = require('node:fs')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

/**
 * @param {string[]} args
 * @returns {Promise<void>}
 */
async function main(args) {
  const [bootstrap, topic, file] = args
  const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
  const producer = kafka.producer({ idempotent: true, createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  for (const line of readFileSync(file, 'utf8').split('\n')) {
    // An idempotent KafkaJS producer has one request in flight, and keeps the order only within one call.
    const messages = line.split(' ').map(value => ({ value }))
    const outcome = await producer.send({ topic, messages }).then(
      () => 'ACKED',
      error => `FAILED ${error}`,
    )
    messages.forEach(() => console.log(outcome))
  }
  await producer.disconnect()
}

main(process.argv.slice(2)).catch(error => {
  console.error(error)
  process.exit(1)
})
