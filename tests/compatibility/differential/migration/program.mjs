// The program of `programs.rs` with amqplib.
import { once } from 'node:events';
import { setTimeout } from 'node:timers/promises';
import { connect } from 'amqplib';

const [role, uri, queue] = process.argv.slice(2);
let next = 0;

async function publish(channel) {
  for (;;) {
    const number = next++;
    channel.sendToQueue(queue, Buffer.from(String(number)), { persistent: true });
    await channel.waitForConfirms();
    console.log(String(number));
    await setTimeout(10);
  }
}

async function consume(channel) {
  await channel.prefetch(10);
  await channel.consume(queue, message => {
    if (message === null) return channel.close().catch(() => {});
    const isFlagged = message.fields.redelivered || message.properties.headers?.['x-redelivered'];
    console.log(message.content + (isFlagged ? ' flagged' : ''));
    channel.ack(message);
  });
  await once(channel, 'close');
}

for (;;) {
  let connection;
  try {
    connection = (await connect(uri)).on('error', () => {});
    const channel = (await connection.createConfirmChannel()).on('error', () => {});
    await { publish, consume }[role](channel);
  } catch {
    await setTimeout(100);
  }
  connection?.close().catch(() => {});
}
