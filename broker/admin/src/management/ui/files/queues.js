// The list of queues, those that need attention first.

import { get, path } from './api.js';
import { element } from './elements.js';
import { count, rate } from './format.js';
import { pager, searchField } from './layout.js';

const COLUMNS = [
  'name', 'vhost', 'type', 'state', 'diagnosis', 'consumers', 'messages_ready', 'messages_unacknowledged',
  'message_stats.publish_details.rate', 'message_stats.ack_details.rate',
].join();

const PAGE_SIZE = 50;

const HEADS = [
  ['Ready', 'messages_ready'],
  ['Unacknowledged', 'messages_unacknowledged'],
  ['Published/s', 'publish'],
  ['Acknowledged/s', 'ack'],
  ['Consumers', 'consumers'],
];

export const queues = {
  title: 'Queues',
  load: ({ query }, signal) => loadQueues({ page_size: PAGE_SIZE, ...query }, signal),
  render: (page, { query, go }) => [
    element('div', { class: 'bar' },
      element('h1', {}, 'Queues'),
      typeField(query, go),
      searchField(query, go),
    ),
    page.items.length
      ? queueTable(page.items, { sort: query.sort, onsort: (sort) => go({ ...query, sort, page: '' }) })
      : element('p', { class: 'empty' }, query.name ? `No queue has a name with “${query.name}”.` : noQueues()),
    pager(page, query, go),
  ],
};

export function loadQueues(query, signal) {
  return get('warren/queues', { columns: COLUMNS, page: 1, ...query }, signal);
}

export function noQueues() {
  return 'There are no queues yet. Clients declare them over AMQP.';
}

function typeField(query, go) {
  const options = [['', 'All types'], ['classic', 'Classic'], ['quorum', 'Quorum'], ['stream', 'Streams']];
  return element('select', { 'aria-label': 'Type', onchange: ({ target }) => go({ ...query, type: target.value, page: '' }) },
    options.map(([value, label]) => element('option', { value, selected: value === (query.type ?? '') }, label)));
}

/** A table of queues. `onsort`: called with the field of a clicked column. */
export function queueTable(items, { sort, onsort } = {}) {
  const heads = HEADS.map(([label, field]) => {
    const toggle = () => onsort(sort === field ? '' : field);
    const order = sort === field ? 'descending' : undefined;
    return element('th', { scope: 'col', class: `number ${field}`, 'aria-sort': order },
      onsort ? element('button', { type: 'button', onclick: toggle }, label) : label);
  });
  return element('table', { class: 'queues' },
    element('thead', {}, element('tr', {}, element('th', { scope: 'col' }, 'Queue'), heads)),
    element('tbody', {}, items.map(queueRow)),
  );
}

function queueRow(queue) {
  const stats = queue.message_stats ?? {};
  const figures = [
    ['messages_ready', count(queue.messages_ready)],
    ['messages_unacknowledged', count(queue.messages_unacknowledged)],
    ['publish', rate(stats.publish_details?.rate)],
    ['ack', rate(stats.ack_details?.rate)],
    ['consumers', count(queue.consumers)],
  ];
  return element('tr', {},
    element('th', { scope: 'row' },
      element('div', { class: 'diagnosed' },
        marker(queue.diagnosis.severity),
        element('div', {},
          queueLink(queue),
          element('p', { class: 'explanation' }, queue.diagnosis.explanation),
        ),
      ),
    ),
    figures.map(([field, text]) => element('td', { class: `number ${field}${text === '0' ? ' zero' : ''}` }, text)),
  );
}

export function queueLink({ vhost, name }) {
  return element('a', { class: 'name', href: `#/queues/${path(vhost, name)}` },
    element('bdi', {}, name),
    vhost === '/' ? null : element('span', { class: 'vhost' }, ' in ', element('bdi', {}, vhost)),
  );
}

/** A sign whose shape and colour show a severity. */
export function marker(severity) {
  return element('span', { class: `marker ${severity}`, role: 'img', 'aria-label': severity, title: severity });
}
