// Components shared by the connection, channel and consumer views.

import { element } from '../elements.js';
import { count, counted } from '../format.js';
import { exactText, link, objectLink, pageOf, pager, section, table } from '../layout.js';

const STATES = {
  running: 'Running',
  flow: 'Flow control: queues cannot keep up',
  blocked: 'Blocked by an alarm or a limit',
  blocking: 'Will be blocked on the next publish',
  starting: 'Logging in',
};

const CONSUMER_STATES = {
  up: 'Waiting for messages',
  blocked: 'At capacity',
  single_active: 'Active consumer',
  waiting: 'Standby',
};

/** Why the broker isn't reading from a client. Waiting for the reply to a request is normal, so it isn't listed. */
const HOLD_REASONS = {
  memory_alarm: 'Blocked: memory alarm',
  disk_alarm: 'Blocked: disk alarm',
  vhost_full: 'Blocked: virtual host is full',
  rate_limit: 'Throttled: rate limit',
  input_memory: 'Throttled: too much incomplete input',
  busy_queues: 'Throttled: queues cannot keep up',
  consumers_behind: 'Throttled: consumers are catching up',
  unread_output: 'Stalled: client is not reading',
  no_quorum: 'Stalled: cluster has no quorum',
};

/** The state of a connection or a channel. */
export function stateText({ state, hold_reason: reason }) {
  return HOLD_REASONS[reason] ?? STATES[state] ?? state;
}

/** Shows a connection's client-provided name and its address. Clients can send values of any type. */
export function clientName({ user_provided_name: own, client_properties: client, peer_host: host, peer_port: port }) {
  const name = [own, client?.product].find((text) => text && typeof text === 'string');
  const address = `${host}:${port}`;
  return name ? [exactText(name), element('span', { class: 'vhost' }, ` ${address}`)] : address;
}

export function connectionLink(connection) {
  return link(['connections', connection.name], clientName(connection));
}

/** Lists the consumers of a queue or a channel. `other` picks the first column: `Client` or `Queue`. */
export function consumerSection({ consumer_details: all = [] }, other, place) {
  if (!all.length) return null;
  const page = pageOf(all, place.query, (consumer) => consumer.consumer_tag);
  const hasLag = all.some((consumer) => 'stream_lag' in consumer);
  const heads = [other, 'Consumer tag', 'Status', 'Ack mode', '#Unacknowledged', ...(hasLag ? ['#Lag'] : [])];
  return section(
    counted(all.length, 'consumer'),
    table(
      heads,
      page.items.map((consumer) => [
        other === 'Queue'
          ? objectLink('queue', consumer.queue)
          : connectionLink({ ...consumer.channel_details, name: consumer.channel_details.connection_name }),
        element('code', {}, exactText(consumer.consumer_tag)),
        CONSUMER_STATES[consumer.activity_status] ?? consumer.activity_status,
        consumer.ack_required ? 'manual' : 'automatic',
        `${count(consumer.messages_unacknowledged)}${consumer.prefetch_count ? ` of ${count(consumer.prefetch_count)}` : ''}`,
        ...(hasLag ? ['stream_lag' in consumer && count(consumer.stream_lag)] : []),
      ]),
    ),
    pager(page, place),
  );
}
