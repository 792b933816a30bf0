// Queues that collect dead letters.

import { heading, hint, noneFound, pageQuery, pager, searchField } from '../layout.js';
import { loadQueues, queueTable, sortQuery } from './queues.js';

const ADVICE = 'Give a queue a dead-letter exchange to keep its rejected messages.';

export const deadLetters = {
  title: 'Dead letters',
  load: ({ query, vhost }, signal) =>
    loadQueues({ dead_letters: true, vhost, ...sortQuery(query), ...pageQuery(query) }, signal),
  render: (page, place) => [
    heading('Dead letters', searchField(place)),
    page.items.length > 0 && hint('Open a queue to search its dead letters, and to replay, move or discard them.'),
    page.items.length ? queueTable(page.items, place) : noneFound('dead-letter queues', place, ADVICE),
    pager(page, place),
  ],
};
