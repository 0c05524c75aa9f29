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
  for (const value of readFileSync(file, 'utf8').split('\n')) {
    try {
      await producer.send({ topic, messages: [{ value }] })
      console.log('ACKED')
    } catch (error) {
      console.log(`FAILED ${error}`)
    }
  }
  await producer.disconnect()
}

main(process.argv.slice(2)).catch(error => {
  console.error(error)
  process.exit(1)
})
