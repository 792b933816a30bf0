// The program of `clients.rs` with amqplib.
import { setImmediate } from 'node:timers/promises';
import { connect } from 'amqplib';

const [queue, kept] = process.argv.slice(2);
const connection = await connect('amqp://localhost');
const publisher = await connection.createConfirmChannel();
const consumer = await connection.createChannel();
await consumer.prefetch(100);

const received = new Set();
let redelivered = 0;
let unmarked = 0;
await consumer.consume(queue, message => {
  const body = message.content.toString();
  if (message.fields.redelivered) redelivered++;
  else if (received.has(body)) unmarked++;
  received.add(body);
  consumer.ack(message);
});

let published = 0;
while (!received.has('stop')) {
  for (let i = 0; i < 10; i++) {
    const body = Buffer.from(String(++published));
    publisher.sendToQueue(queue, body, { persistent: true });
    publisher.sendToQueue(kept, body, { persistent: true });
  }
  await publisher.waitForConfirms();
  if (published === 10) console.log('running');
}
while (received.size <= published) await setImmediate();
await connection.close();
console.log(`${published} ${redelivered} ${unmarked}`);
