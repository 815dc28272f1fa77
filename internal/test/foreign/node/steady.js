// The steady clients of kafkajs. ../steady.go explains the orders and the events.
const [library, , input] = process.argv.slice(1)
const { Kafka, Partitioners, logLevel } = require(library)

// kafkajs keeps half a response when its socket breaks, and takes the next socket's bytes for the rest. That can crash the process
// after any broker is killed, and it would end all clients here. A test with the role "repeat" is meant to notice that crash.
let dropsHalfResponses = true
const Connection = require(library + '/src/network/connection')
const connect = Connection.prototype.connect
Connection.prototype.connect = function () {
  if (dropsHalfResponses && !this.isConnected() && this.bytesBuffered > 0) {
    console.error(this.clientId, 'has half a response from a broken socket')
    Object.assign(this, { chunks: [], bytesBuffered: 0, bytesNeeded: 4 })
  }
  return connect.call(this)
}

const sleep = seconds => new Promise(resolve => setTimeout(resolve, 1000 * seconds))
let open = true

class Client {
  constructor(name, role, bootstrap, topic, group, option, mechanism, username, password, authority, transactionalId, partitions, tick) {
    Object.assign(this, { name, role, topic, group, option, transactionalId, partitions: Number(partitions), tick: tick / 1000, next: 0 })
    const clientId = role === 'repeat' ? undefined : name
    const sasl = mechanism === '-' ? undefined : { mechanism, username, password }
    const ssl = authority === '-' ? undefined : { ca: require('fs').readFileSync(authority) }
    // The default of 1 s for a connection is too short for a busy machine.
    this.kafka = new Kafka({ brokers: bootstrap.split(','), clientId, sasl, ssl, connectionTimeout: 10000, logLevel: logLevel.WARN, logCreator: () => ({ log }) => console.error(name, log.message, log.error || '') })
  }

  say(...words) {
    console.log([this.name, ...words].join(' ').replaceAll('\n', ' '))
  }

  async gate(step) {
    if (open || step !== { produce: 'send', pipeline: 'send', transact: this.option, repeat: 'begin', transform: 'offsets' }[this.role]) return
    this.say('WAITS')
    while (!open) await sleep(0.05)
  }

  async run() {
    while (!this.stopped) {
      await this[this.role]().catch(e => {
        this.say('ERROR', e.message)
        return sleep(1)
      })
    }
    this.say('STOPPED')
  }

  number() {
    this.say('SENT', ++this.next)
    return this.next
  }

  async connect(transactionalId) {
    if (this.producer) return
    const idempotent = transactionalId || this.option === 'idempotent' ? { idempotent: true, maxInFlightRequests: 1 } : {}
    const producer = this.kafka.producer({ transactionalId, ...idempotent, createPartitioner: Partitioners.DefaultPartitioner })
    await producer.connect()
    this.producer = producer
  }

  async produce() {
    await this.connect()
    await this.gate('send')
    const n = this.number()
    await this.producer.send({ topic: this.topic, messages: [{ value: String(n) }] }).then(() => this.say('ACKED', n), e => {
      this.say('FAILED', n, e.message)
      this.replaceAfter(e)
    })
    await sleep(1)
  }

  // kafkajs never recovers from a wrong sequence number.
  replaceAfter(e) {
    if (!this.producer || (e.cause || e).type !== 'OUT_OF_ORDER_SEQUENCE_NUMBER') return
    this.say('REPLACED', e.message)
    this.producer = undefined
  }

  messages(n) {
    const value = String(n)
    return this.role === 'repeat' ? [n, n + 1].map(i => ({ partition: i % this.partitions, value })) : [{ value }]
  }

  async transaction(numbers, offset) {
    let transaction
    try {
      transaction = await this.producer.transaction()
      await this.gate('send')
      await transaction.send({ topic: this.topic, messages: numbers.flatMap(n => this.messages(n)) })
      if (this.role === 'repeat') await sleep(this.tick)
      if (offset) {
        await this.gate('offsets')
        await transaction.sendOffsets({ consumerGroupId: this.group, topics: [{ topic: input, partitions: [{ partition: 0, offset: String(offset) }] }] })
      }
      await this.gate('commit')
      await transaction.commit()
    } catch (e) {
      numbers.forEach(n => this.say('FAILED', n, e.message))
      await (transaction ? transaction.abort() : Promise.reject(e)).catch(fatal => {
        this.say('REPLACED', fatal.message)
        this.producer = undefined
      })
      if (this.role !== 'repeat') this.replaceAfter(e)
      return false
    }
    numbers.forEach(n => this.say('ACKED', n))
    return true
  }

  async transact() {
    await this.connect(this.transactionalId)
    await this.transaction([this.number()])
    await sleep(2)
  }

  async repeat() {
    dropsHalfResponses = false
    await sleep(this.tick)
    await this.gate('begin')
    await this.connect(this.transactionalId).catch(e => this.say('REPLACED', e.message))
    if (this.producer && (await this.transaction([this.next]))) this.next++
  }

  // consume ends when handle returns false, or when the consumer has crashed for good.
  async consume(autoCommit, handle) {
    const consumer = this.kafka.consumer({ groupId: this.group })
    let goesOn = true
    consumer.on(consumer.events.CRASH, ({ payload }) => {
      if (this.role !== 'pipeline' || !payload.restart) this.say('ERROR', payload.error.message)
      goesOn &&= payload.restart
    })
    const plain = this.role === 'plain' || this.role === 'pipeline'
    if (plain) consumer.on(consumer.events.GROUP_JOIN, () => this.say('ASSIGNED'))
    try {
      await consumer.connect()
      await consumer.subscribe({ topic: input, fromBeginning: !plain })
      await consumer.run({ autoCommit, eachBatch: async ({ batch }) => { if (goesOn && !(await handle(batch.messages, batch.partition, consumer))) goesOn = false } })
      while (goesOn && !this.stopped) await sleep(0.2)
    } finally {
      await consumer.disconnect()
    }
  }

  async transform() {
    await this.connect(this.transactionalId) // first, so that its predecessor's transaction has ended
    await this.consume(false, async messages => {
      const numbers = messages.map(m => String(m.value))
      numbers.forEach(n => this.say('SENT', n))
      if (!(await this.transaction(numbers, Number(messages.at(-1).offset) + 1))) return false
      await sleep(2)
      return true
    })
  }

  read() {
    return this.consume(true, messages => {
      messages.forEach(m => this.say('GOT', m.value))
      return true
    })
  }

  plain() {
    return this.consume(this.option === 'timer', async (messages, partition, consumer) => {
      messages.forEach(m => this.say('GOT', m.value))
      if (this.role === 'pipeline') {
        await this.gate('send')
        await this.producer.send({ topic: this.topic, messages: messages.map(({ value }) => ({ value })) })
      }
      if (this.option === 'hand') await consumer.commitOffsets([{ topic: input, partition, offset: String(Number(messages.at(-1).offset) + 1) }])
      return true
    })
  }

  async pipeline() {
    await this.connect()
    await this.plain()
  }

  async latest() {
    this.stopped = true
    const admin = this.kafka.admin()
    await admin.connect()
    this.say('END', (await admin.fetchTopicOffsets(input))[0].high)
    await admin.disconnect()
  }
}

const clients = {}
require('readline').createInterface({ input: process.stdin }).on('close', () => process.exit()).on('line', line => {
  const [order, ...words] = line.split(' ')
  if (order === 'start') (clients[words[0]] = new Client(...words)).run()
  else if (order === 'stop') clients[words[0]].stopped = true
  else open = order === 'open'
})
