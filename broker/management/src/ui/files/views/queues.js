// The queue list, with queues that need attention first.

import { create, get, path } from '../api.js';
import { argumentsField, QUEUE_KEYS, readArguments } from '../arguments.js';
import { owner, ownerTag } from '../declared.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { checkbox, nameField, options, row, selectField, vhostField } from '../fields.js';
import { count, duration, rate } from '../format.js';
import {
  button,
  exactText,
  heading,
  hint,
  marked,
  noneFound,
  objectLink,
  open,
  pageQuery,
  pager,
  searchField,
} from '../layout.js';
import { queueBadges } from './queue_badges.js';

const COLUMNS = [
  'name',
  'vhost',
  'type',
  'state',
  'policy',
  'arguments',
  'effective_policy_definition',
  'limits',
  'oldest_message_age_seconds',
  'diagnosis',
  'declared',
  'consumers',
  'messages_ready',
  'messages_unacknowledged',
  'message_stats.publish_details.rate',
  'message_stats.ack_details.rate',
].join();

/**
 * The numeric columns, as [label, sort key, formatter].
 *
 * @type {[string, string, (queue: any) => string][]}
 */
const NUMBERS = [
  ['Ready', 'messages_ready', (queue) => count(queue.messages_ready)],
  ['Unacknowledged', 'messages_unacknowledged', (queue) => count(queue.messages_unacknowledged)],
  [
    'Oldest',
    'oldest_message_age_seconds',
    ({ oldest_message_age_seconds: age }) => (typeof age === 'number' ? duration(age) : '–'),
  ],
  ['Published/s', 'publish', (queue) => rate(queue.message_stats?.publish_details?.rate)],
  ['Acknowledged/s', 'ack', (queue) => rate(queue.message_stats?.ack_details?.rate)],
  ['Consumers', 'consumers', (queue) => count(queue.consumers)],
];

export const QUEUE_TYPES = ['classic', 'quorum', 'stream'];

const ARGUMENTS = [
  ...QUEUE_KEYS.map(([name, ...rest]) => [`x-${name}`, ...rest]),
  ['x-max-priority', 'Number', 'The highest message priority of a classic queue, up to 255.'],
  ['x-single-active-consumer', 'Boolean', 'If true, the queue delivers to one consumer at a time.'],
];

export const queues = {
  title: 'Queues',
  load: ({ query, vhost }, signal) =>
    loadQueues({ vhost, type: query.type, ...sortQuery(query), ...pageQuery(query) }, signal),
  render: (page, place) => [
    heading('Queues', typeFilter(place), searchField(place), addQueueButton(place)),
    page.items.length ? queueTable(page.items, place) : noneFound('queues', place),
    pager(page, place),
    !place.user.has('administrator') && hint('Only virtual hosts where you have permissions are shown.'),
  ],
};

/** Loads a page of queues. Each has its diagnosis, and an `owner` if the operator manages it. */
export async function loadQueues(query, signal) {
  const page = await get('warren/queues', { columns: COLUMNS, page: 1, ...query }, signal);
  return { ...page, items: page.items.map((queue) => ({ ...queue, owner: queue.declared && owner(queue.declared) })) };
}

export function sortQuery({ sort, reverse }) {
  return { sort, sort_reverse: reverse };
}

function typeFilter({ query, go }) {
  return element(
    'select',
    { 'aria-label': 'Filter by type', onchange: ({ target }) => go({ type: target.value, page: '' }) },
    options([['', 'All types'], ...QUEUE_TYPES], query.type ?? ''),
  );
}

/** A table of queues. If `place` is given, clicking a column header sorts by it. */
export function queueTable(items, place) {
  return element(
    'table',
    { class: 'queues' },
    element(
      'thead',
      {},
      element(
        'tr',
        {},
        columnHead('Queue', 'name', place),
        element('th', { scope: 'col', class: 'type' }, 'Type'),
        NUMBERS.map(([label, field]) => columnHead(label, field, place)),
      ),
    ),
    element('tbody', {}, items.map(queueRow)),
  );
}

/** The first click sorts by a column, the second one reverses the order, and the third one sorts by urgency again. */
function columnHead(label, field, place) {
  const isName = field === 'name';
  const isSorted = place?.query.sort === field;
  const isReversed = isSorted && Boolean(place.query.reverse);
  const direction = isName === isReversed ? 'descending' : 'ascending';
  const next = { sort: isReversed ? '' : field, reverse: isSorted && !isReversed ? 'true' : '', page: '' };
  return element(
    'th',
    { scope: 'col', class: !isName && `number ${field}`, 'aria-sort': isSorted && direction },
    place ? button(label, () => place.go(next)) : label,
  );
}

function queueRow(queue) {
  const { severity, explanation } = queue.diagnosis;
  return element(
    'tr',
    {},
    element(
      'th',
      { scope: 'row' },
      marked(
        severity,
        objectLink('queue', queue),
        queue.state === 'paused' && element('span', { class: 'tag' }, 'paused'),
        ownerTag(queue.owner),
        queueBadges(queue),
        severity !== 'fine' && element('p', { class: 'explanation' }, explanation),
      ),
    ),
    element('td', { class: 'type' }, queue.type, queue.policy && hint('Policy ', exactText(queue.policy))),
    NUMBERS.map(([, field, text]) =>
      element('td', { class: `number ${field}${['0', '–'].includes(text(queue)) ? ' zero' : ''}` }, text(queue)),
    ),
  );
}

export function addQueueButton(place) {
  return button('Add a queue', () => add(place), { class: 'primary' });
}

function add(place) {
  ask({
    title: 'Add a queue',
    consequence: 'The type and arguments cannot be changed later. Use a policy for settings that may change.',
    fields: [
      nameField(),
      row(vhostField(place), selectField('Type', 'type', [['', 'Virtual host default'], ...QUEUE_TYPES])),
      checkbox('Durable', 'durable', { checked: true, help: 'Survives a broker restart.' }),
      checkbox('Auto-delete', 'autoDelete', {
        help: 'Deleted, along with any messages, when the last consumer unsubscribes.',
      }),
      argumentsField('Arguments', ARGUMENTS),
    ],
    action: 'Add',
    async run({ vhost, name, type, durable, autoDelete }, form) {
      const given = readArguments(form);
      if (type) given['x-queue-type'] = type;
      await create(
        path('queues', vhost, name),
        {
          durable: Boolean(durable),
          auto_delete: Boolean(autoDelete),
          arguments: given,
        },
        { strict: true },
      );
      open('queues', vhost, name);
    },
  });
}
