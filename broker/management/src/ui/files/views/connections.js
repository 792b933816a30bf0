// Connection list and details. The list is sorted by traffic.

import { get, path, send } from '../api.js';
import { argumentList } from '../arguments.js';
import { ask } from '../dialog.js';
import { textField } from '../fields.js';
import { bytes, count, counted, time } from '../format.js';
import {
  dangerButton,
  heading,
  noneFound,
  open,
  pageOf,
  pageQuery,
  pager,
  pairs,
  searchField,
  section,
  table,
  tiles,
} from '../layout.js';
import { channelTable } from './channels.js';
import { clientName, connectionLink, stateText } from './clients.js';

export const END_OF_CONNECTION = [
  'Closing a connection deletes its exclusive queues and any auto-delete queues left without consumers, including their messages.',
  'Unacknowledged messages are requeued, and may then be dropped by a TTL, length limit or delivery limit.',
];

/** The fields that the filter searches. */
const NAMES = 'name,user_provided_name,client_properties.product,user';

const COLUMNS = `${NAMES},vhost,state,hold_reason,channels,peer_host,peer_port,recv_oct_details.rate,send_oct_details.rate`;

export const connections = {
  title: 'Connections',
  load: ({ query, vhost }, signal) =>
    get(
      vhost ? path('vhosts', vhost, 'connections') : 'connections',
      {
        columns: COLUMNS,
        name_fields: NAMES,
        sort: 'recv_oct_details.rate',
        sort_reverse: true,
        ...pageQuery(query),
      },
      signal,
    ),
  render: (page, place) => [
    heading('Connections', searchField(place)),
    page.items.length
      ? table(
          ['Client', 'User', 'Virtual host', 'State', '#Channels', '#From client', '#To client'],
          page.items.map((item) => [
            connectionLink(item),
            item.user,
            item.vhost,
            stateText(item),
            count(item.channels),
            `${bytes(item.recv_oct_details?.rate)}/s`,
            `${bytes(item.send_oct_details?.rate)}/s`,
          ]),
        )
      : noneFound(
          'connections',
          place,
          place.user.has('monitoring') ? '' : 'You need the monitoring tag to see other users’ connections.',
        ),
    pager(page, place),
  ],
};

export const connection = {
  title: 'Connection',
  async load({ names: [name], query }, signal) {
    const target = path('connections', name);
    const [details, channels] = await Promise.all([get(target, {}, signal), get(`${target}/channels`, {}, signal)]);
    return { details, channels: pageOf(channels, query) };
  },
  render: ({ details, channels }, place) => [
    heading(
      clientName(details),
      (place.user.has('administrator') || place.user.name === details.user) &&
        dangerButton('Close', () => close(details)),
    ),
    tiles([
      ['State', stateText(details)],
      ['From client', bytes(details.recv_oct_details?.rate), '/s'],
      ['To client', bytes(details.send_oct_details?.rate), '/s'],
    ]),
    channels.items.length > 0 &&
      section(counted(channels.filtered_count, 'channel'), channelTable(channels.items), pager(channels, place)),
    section(
      'Settings',
      pairs({
        User: details.user,
        'Virtual host': details.vhost,
        'Connected at': time(details.connected_at),
        Authentication: details.auth_mechanism,
        TLS: details.ssl && details.ssl_protocol,
        Heartbeat: details.timeout ? `${details.timeout} s` : 'none',
      }),
    ),
    clientProperties(details.client_properties ?? {}),
  ],
};

function clientProperties({ capabilities, ...others }) {
  return section(
    'Reported by the client',
    pairs({ Properties: argumentList(others), Capabilities: argumentList(capabilities) }),
  );
}

function close(details) {
  ask({
    title: ['Close the connection from ', clientName(details), '?'],
    vhost: details.vhost,
    consequence: 'Most clients reconnect automatically.',
    sideEffects: END_OF_CONNECTION,
    // The reason is sent in an HTTP header, so it must be ASCII.
    fields: textField('Reason for the client', 'reason', {
      value: 'Closed in the management UI',
      pattern: '[ -~]*',
      help: 'ASCII only.',
    }),
    action: 'Close the connection',
    isDangerous: true,
    async run({ reason }) {
      await send('DELETE', path('connections', details.name), undefined, { headers: { 'x-reason': reason } });
      open('connections');
      return 'The broker is closing the connection.';
    },
  });
}
