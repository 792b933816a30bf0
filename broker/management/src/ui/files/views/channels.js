// Channel list and details. The list is sorted by unacknowledged messages.

import { get, path } from '../api.js';
import { count, rate } from '../format.js';
import {
  heading,
  link,
  noneFound,
  pageQuery,
  pager,
  pairs,
  qualified,
  searchField,
  section,
  table,
  tiles,
} from '../layout.js';
import { clientName, connectionLink, consumerSection, stateText } from './clients.js';

export const channels = {
  title: 'Channels',
  load: ({ query, vhost }, signal) =>
    get(
      vhost ? path('vhosts', vhost, 'channels') : 'channels',
      {
        sort: 'messages_unacknowledged',
        sort_reverse: true,
        name_fields: 'name,user_provided_name,user',
        ...pageQuery(query),
      },
      signal,
    ),
  render: (page, place) => [
    heading('Channels', searchField(place)),
    page.items.length ? channelTable(page.items) : noneFound('channels', place),
    pager(page, place),
  ],
};

export const channel = {
  title: 'Channel',
  load: ({ names: [name] }, signal) => get(path('channels', name), {}, signal),
  render: (details, place) => [
    heading([`Channel ${details.number} of `, clientName(connectionOf(details))]),
    tiles([
      ['Unacknowledged', count(details.messages_unacknowledged)],
      ['Unconfirmed', count(details.messages_unconfirmed)],
      ['Published', rate(details.message_stats?.publish_details?.rate), '/s'],
      ['Delivered', rate(details.message_stats?.deliver_get_details?.rate), '/s'],
      ['Acknowledged', rate(details.message_stats?.ack_details?.rate), '/s'],
    ]),
    consumerSection(details, 'Queue', place),
    section(
      'Settings',
      pairs({
        Connection: connectionLink(connectionOf(details)),
        State: stateText(details),
        User: details.user,
        'Virtual host': details.vhost,
        'Publisher confirms': details.confirm,
        Transactions: details.transactional,
        'Consumer prefetch': details.prefetch_count || 'no limit',
        'Channel prefetch': details.global_prefetch_count || 'no limit',
      }),
    ),
  ],
};

function connectionOf({ connection_details: connection, user_provided_name: name }) {
  return { ...connection, user_provided_name: name };
}

export function channelTable(items) {
  const heads = [
    'Channel',
    'User',
    '#Consumers',
    '#Prefetch',
    '#Unacknowledged',
    '#Unconfirmed',
    '#Published/s',
    '#Delivered/s',
  ];
  return table(
    heads,
    items.map((item) => [
      link(['channels', item.name], clientName(connectionOf(item)), ` (${item.number})`),
      qualified(item.user, item.vhost),
      count(item.consumer_count),
      item.prefetch_count || item.global_prefetch_count || 'no limit',
      count(item.messages_unacknowledged),
      count(item.messages_unconfirmed),
      rate(item.message_stats?.publish_details?.rate),
      rate(item.message_stats?.deliver_get_details?.rate),
    ]),
  );
}
