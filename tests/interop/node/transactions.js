// A transactional producer with KafkaJS for tests/cases/clients/late_requests.rs.
//
// transactions.js BOOTSTRAP TOPIC NAME END_FILE   runs transactions until END_FILE exists
'use strict'

const { existsSync } = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const RECORDS = 3
const ABORT_EVERY = 5
const PAUSE_MS = 50

/**
 * @param {string[]} args
 * @returns {Promise<void>}
 */
async function main(args) {
  const [bootstrap, topic, name, endFile] = args
  const kafka = new Kafka({ clientId: name, brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
  const create = () => kafka.producer({ transactionalId: name, createPartitioner: Partitioners.DefaultPartitioner })
  let producer = create()
  for (let number = 0; !existsSync(endFile); number++) {
    const values = Array.from({ length: RECORDS }, (_, index) => `${number}.${index}`)
    const commits = number % ABORT_EVERY !== 0
    try {
      await producer.connect()
      const transaction = await producer.transaction()
      // One key keeps the call in one partition, for the reason given in produce.js.
      await transaction.send({ topic, messages: values.map(value => ({ key: String(number), value })) })
      const partitions = [{ partition: 0, offset: String(number) }]
      await transaction.sendOffsets({ consumerGroupId: name, topics: [{ topic, partitions }] })
      await (commits ? transaction.commit() : transaction.abort())
      values.forEach(value => console.log(`${commits ? 'ACKED' : 'ABORTED'} ${value}`))
    } catch (error) {
      // KafkaJS retries neither AddOffsetsToTxn nor EndTxn, so an application has to replace the producer after any error.
      console.log(`FAILED ${number} ${error}`)
      await producer.disconnect()
      producer = create()
    }
    await sleep(PAUSE_MS)
  }
  await producer.disconnect()
  console.log('DONE')
}

main(process.argv.slice(2)).catch(error => {
  console.error(error)
  process.exit(1)
})
