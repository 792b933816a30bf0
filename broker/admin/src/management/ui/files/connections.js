// Client connections, those with the most traffic first.

import { get, path, send } from './api.js';
import { ask, field, notify } from './dialog.js';
import { element } from './elements.js';
import { bytes, count, counted, duration } from './format.js';
import { pager, pairs, searchField, section, table, tiles } from './layout.js';

const COLUMNS = [
  'name', 'user_provided_name', 'client_properties.product', 'user', 'vhost', 'state', 'channels', 'peer_host', 'peer_port',
  'recv_oct_details.rate', 'send_oct_details.rate',
].join();

const STATES = {
  running: 'Running',
  flow: 'Slowed down: its queues are behind',
  blocked: 'Blocked by an alarm',
  blocking: 'Will be blocked at its next publish',
  starting: 'Logging in',
};

export const connections = {
  title: 'Connections',
  load: ({ query }, signal) => get('connections', {
    columns: COLUMNS, page: 1, page_size: 50, sort: 'recv_oct_details.rate', sort_reverse: true, ...query,
  }, signal),
  render: (page, { query, go }) => [
    element('div', { class: 'bar' }, element('h1', {}, 'Connections'), searchField(query, go)),
    page.items.length
      ? table(['Client', 'User', 'State', '#Channels', '#From client', '#To client'], page.items.map((connection) => [
        connectionLink(connection),
        connection.user,
        STATES[connection.state] ?? connection.state,
        count(connection.channels),
        `${bytes(connection.recv_oct_details?.rate)}/s`,
        `${bytes(connection.send_oct_details?.rate)}/s`,
      ]))
      : element('p', { class: 'empty' }, 'No client is connected.'),
    pager(page, query, go),
  ],
};

/** A link with the name that the client gave its connection, and its address. */
export function connectionLink({ name, user_provided_name: own, client_properties: client, peer_host: host, peer_port: port }) {
  return element('a', { class: 'name', href: `#/connections/${path(name)}` },
    element('bdi', {}, own || client?.product || `${host}:${port}`),
    element('span', { class: 'vhost' }, ` ${host}:${port}`));
}

export const connection = {
  title: 'Connection',
  async load({ names: [name] }, signal) {
    const target = path('connections', name);
    const [details, channels] = await Promise.all([get(target, {}, signal), get(`${target}/channels`, {}, signal)]);
    return { details, channels, target };
  },
  render: ({ details, channels, target }) => [
    element('div', { class: 'bar' },
      element('h1', {}, element('bdi', {}, details.user_provided_name || details.name)),
      element('button', { type: 'button', onclick: () => close(details, target) }, 'Close'),
    ),
    tiles([
      ['State', STATES[details.state] ?? details.state],
      ['Connected for', duration((Date.now() - details.connected_at) / 1000)],
      ['From client', bytes(details.recv_oct_details?.rate), '/s'],
      ['To client', bytes(details.send_oct_details?.rate), '/s'],
    ]),
    channels.length > 0 && section(counted(channels.length, 'channel'), table(
      ['#Channel', '#Consumers', '#Unacknowledged', '#Unconfirmed', '#Prefetch limit'],
      channels.map((channel) => [
        channel.number, count(channel.consumer_count), count(channel.messages_unacknowledged),
        count(channel.messages_unconfirmed), channel.prefetch_count || 'none',
      ]),
    )),
    section('Client', pairs({
      Address: `${details.peer_host}:${details.peer_port}`,
      User: details.user,
      'Virtual host': details.vhost,
      TLS: details.ssl ? details.ssl_protocol : 'no',
      ...details.client_properties,
    })),
  ],
};

function close(details, target) {
  ask({
    title: 'Close this connection?',
    consequence: 'Messages that its consumers hold return to their queues. Most clients connect again.',
    fields: [field('Reason for the client', element('input', { name: 'reason', value: 'Closed by an operator' }))],
    action: 'Close the connection',
    isDangerous: true,
    async run({ reason }) {
      await send('DELETE', target, undefined, undefined, { 'x-reason': reason });
      location.hash = '#/connections';
      notify('The connection is closed.');
    },
  });
}
