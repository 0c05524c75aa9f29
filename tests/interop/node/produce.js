// A producer with KafkaJS that prints its delivery reports. tests/cases/clients/old_clients.rs describes the output.
//
// produce.js BOOTSTRAP TOPIC NAME idempotent|acks1 END_FILE   produces until END_FILE exists
'use strict'

const { existsSync } = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const BATCH_RECORDS = 6
const BATCH_INTERVAL_MS = 10

/**
 * @param {string[]} args
 * @returns {Promise<void>}
 */
async function main(args) {
  const [bootstrap, topic, name, mode, endFile] = args
  if (args.length !== 5 || !['idempotent', 'acks1'].includes(mode)) {
    throw new Error('usage: produce.js BOOTSTRAP TOPIC NAME idempotent|acks1 END_FILE')
  }
  const idempotent = mode === 'idempotent'
  const kafka = new Kafka({ clientId: name, brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
  const producer = kafka.producer({ idempotent, createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  for (let first = 0; !existsSync(endFile); first += BATCH_RECORDS) {
    // One key keeps the call in one partition. A retry of KafkaJS skips every broker that has answered a part of the call,
    // so it drops the records of a partition whose new leader is such a broker.
    const key = String(first)
    const messages = Array.from({ length: BATCH_RECORDS }, (_, index) => ({ key, value: `${name}:${first + index}` }))
    try {
      await producer.send({ topic, messages, acks: idempotent ? -1 : 1 })
      messages.forEach(({ value }) => console.log(`ACKED ${value}`))
    } catch (error) {
      messages.forEach(({ value }) => console.log(`FAILED ${value} ${error}`))
    }
    await sleep(BATCH_INTERVAL_MS)
  }
  await producer.disconnect()
  console.log('DONE')
}

main(process.argv.slice(2)).catch(error => {
  console.error(error)
  process.exit(1)
})
