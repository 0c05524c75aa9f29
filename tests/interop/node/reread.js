// A consumer with KafkaJS for tests/cases/clients/rereading.rs, which describes what it does and prints.
//
// reread.js BOOTSTRAP TOPIC GROUP GO_FILE
'use strict'

const { existsSync } = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { Kafka, logLevel } = require('kafkajs')

const POLL_MS = 100

/**
 * @param {() => boolean} holds
 * @returns {Promise<void>}
 */
async function until(holds) {
  while (!holds()) await sleep(POLL_MS)
}

/**
 * @param {string[]} args
 * @returns {Promise<void>}
 */
async function main(args) {
  const [bootstrap, topic, groupId, goFile] = args
  const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
  // With rare heartbeats, the consumer does not notice that its coordinator was away, and keeps its connection.
  const timing = { heartbeatInterval: 100_000, sessionTimeout: 300_000, maxWaitTimeInMs: POLL_MS }
  const consumer = kafka.consumer({ groupId, ...timing })
  let passes = 0
  let hasCommitted = false
  consumer.on(consumer.events.COMMIT_OFFSETS, () => (hasCommitted = passes > 0))
  consumer.on(consumer.events.CRASH, event => console.error(event.payload.error))
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ message }) => {
      console.log(`READ ${message.value}`)
      if (String(message.value) === 'last') passes++
    },
  })

  await until(() => hasCommitted)
  console.log('WAITING')
  await until(() => existsSync(goFile))
  // KafkaJS seeks by committing the offset, and does not report a commit that fails.
  consumer.seek({ topic, partition: 0, offset: '0' })
  await until(() => passes === 2)
  await consumer.disconnect()
}

main(process.argv.slice(2)).catch(error => {
  console.error(error)
  process.exit(1)
})
