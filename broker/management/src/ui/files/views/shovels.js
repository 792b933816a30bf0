// Lists and manages shovels.

import { create, get, path, send } from '../api.js';
import { argumentsField, readArguments } from '../arguments.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { nameField, row, selectField, textField, vhostField } from '../fields.js';
import { count, counted } from '../format.js';
import {
  actions,
  button,
  dangerButton,
  heading,
  hint,
  marked,
  noneFound,
  pageOf,
  pager,
  qualified,
  searchField,
  table,
  valueText,
} from '../layout.js';

const ADVICE = 'A shovel moves messages from one queue or exchange to another, on this broker or a remote one.';

const AUTO_DELETE_SOURCE =
  'When the shovel stops or restarts, an auto-delete source queue with no other consumers is deleted along with its messages.';

/** The severity and the label of each state. */
const STATES = {
  running: ['fine', 'Running'],
  starting: ['notice', 'Connecting'],
  blocked: ['warning', 'Blocked'],
  terminated: ['critical', 'Failed'],
};

const SETTINGS = [
  ['src-exchange-key', 'String', 'The binding key for a source exchange.'],
  ['dest-exchange-key', 'String', 'Replaces the routing key for a destination exchange.'],
  [
    'src-delete-after',
    'String',
    'The shovel deletes itself after moving this many messages. Use queue-length to move only the current backlog.',
  ],
  ['src-prefetch-count', 'Number', 'Maximum number of messages in flight.'],
  ['reconnect-delay', 'Number', 'Seconds between reconnection attempts.'],
];

export const shovels = {
  title: 'Shovels',
  needs: 'monitoring',
  load: async ({ query, vhost }, signal) =>
    pageOf(await get(path('shovels', vhost), { definitions: true }, signal), query),
  render: (page, place) => [
    heading(
      'Shovels',
      searchField(place),
      place.user.has('policymaker') && button('Add a shovel', () => add(place), { class: 'primary' }),
    ),
    hint('Only virtual hosts where you have permissions are shown, even if you are an administrator.'),
    page.items.length
      ? table(
          ['Shovel', 'From', 'To', 'State', '#Moved', 'Actions'],
          page.items.map((shovel) => shovelRow(shovel, place)),
        )
      : noneFound('shovels', place, ADVICE),
    pager(page, place),
  ],
};

function shovelRow(shovel, { user }) {
  const target = path('shovels', 'vhost', shovel.vhost, shovel.name);
  return [
    element('span', { class: 'name' }, qualified(shovel.name, shovel.vhost)),
    end(shovel.definition, 'src'),
    end(shovel.definition, 'dest'),
    state(shovel),
    'forwarded' in shovel && [
      count(shovel.forwarded - shovel.pending),
      !isConfirmed(shovel.definition) && hint('not confirmed'),
    ],
    user.has('policymaker') &&
      actions(
        button('Restart', () => restart(shovel, target)),
        dangerButton('Delete', () => remove(shovel, target)),
      ),
  ];
}

/** Returns whether the source keeps a message until the destination has confirmed it. */
function isConfirmed(definition) {
  return (definition['ack-mode'] ?? 'on-confirm') === 'on-confirm';
}

/** Describes one end of a shovel: its queue or exchange, and its broker URIs. `side` is `src` or `dest`. */
function end(definition, side) {
  const kind = ['queue', 'exchange'].find((known) => `${side}-${known}` in definition);
  return [
    kind ? [`${kind} `, valueText(definition[`${side}-${kind}`])] : 'each message’s original exchange',
    hint([definition[`${side}-uri`]].flat().join(', ')),
  ];
}

function state({ state: name, reason, quarantined }) {
  const [severity, label] = STATES[name];
  return marked(
    quarantined && severity === 'fine' ? 'warning' : severity,
    label,
    reason && hint(reason),
    quarantined &&
      hint(`${counted(quarantined.messages, 'message')} quarantined in ${quarantined.queue}: ${quarantined.reason}`),
  );
}

function endFields(label, side) {
  return [
    row(
      selectField(`${label} type`, `${side}-kind`, ['queue', 'exchange']),
      textField(`${label} name`, `${side}-name`, { required: true }),
    ),
    textField(`${label} URI`, `${side}-uri`, { placeholder: 'This broker and virtual host' }),
  ];
}

function add(place) {
  ask({
    title: 'Add a shovel',
    consequence:
      'For a remote broker, enter a URI such as amqp://user:password@host/vhost. For a source exchange, set src-exchange-key, for example to # for all messages on a topic exchange.',
    sideEffects: [
      'Messages are lost if the destination drops them, for example if it is a full queue or an exchange with no bindings.',
      AUTO_DELETE_SOURCE,
    ],
    fields: [
      row(nameField(), vhostField(place)),
      endFields('Source', 'src'),
      endFields('Destination', 'dest'),
      argumentsField('Settings', SETTINGS),
    ],
    action: 'Add',
    async run({ vhost, name, ...ends }, form) {
      const value = readArguments(form);
      // The field is a String because it also accepts keywords, so convert numeric values here.
      if (/^\d{1,15}$/.test(value['src-delete-after'])) value['src-delete-after'] = Number(value['src-delete-after']);
      for (const side of ['src', 'dest']) {
        value[`${side}-uri`] = ends[`${side}-uri`] || `amqp:///${path(vhost)}`;
        value[`${side}-${ends[`${side}-kind`]}`] = ends[`${side}-name`];
      }
      if (isCircle(value)) {
        throw new Error('This shovel would move messages in a loop. Choose a different destination.');
      }
      await create(path('parameters', 'shovel', vhost, name), { value });
      return `Added shovel ${name} to ${vhost}.`;
    },
  });
}

/** Returns whether both ends are the same queue, or the same exchange with the routing key unchanged. */
function isCircle(definition) {
  const isSame = (part) => definition[`src-${part}`] === definition[`dest-${part}`];
  const changesKey = 'dest-exchange-key' in definition && !isSame('exchange-key');
  return ['uri', 'queue', 'exchange'].every(isSame) && !changesKey;
}

function effectsOfStop(definition) {
  if (!('src-queue' in definition)) {
    return { consequence: 'Messages not yet moved are deleted along with the shovel’s temporary queue.' };
  }
  if (!isConfirmed(definition)) {
    return {
      consequence: 'With this shovel’s ack-mode, in-flight messages may be lost.',
      sideEffects: [AUTO_DELETE_SOURCE],
    };
  }
  return {
    consequence:
      'In-flight messages are returned to the source queue. If the shovel is blocked, unblock its destination first.',
    sideEffects: [
      AUTO_DELETE_SOURCE,
      'The source queue’s length limit or TTL may drop requeued messages.',
      'A quorum queue on another host counts this as a failed delivery towards its delivery limit.',
    ],
  };
}

function restart({ vhost, name, definition }, target) {
  ask({
    title: `Restart the shovel ${name}?`,
    vhost,
    ...effectsOfStop(definition),
    action: 'Restart',
    isDangerous: true,
    run: () => send('DELETE', `${target}/restart`).then(() => `${name} is reconnecting.`),
  });
}

function remove({ vhost, name, definition }, target) {
  ask({
    title: `Delete the shovel ${name}?`,
    vhost,
    ...effectsOfStop(definition),
    action: 'Delete the shovel',
    isDangerous: true,
    run: () => send('DELETE', target).then(() => `Deleted ${name}.`),
  });
}
