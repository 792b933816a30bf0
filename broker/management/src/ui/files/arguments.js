// Displays and edits typed key-value lists: arguments, headers and policy definitions.

import { element } from './elements.js';
import { options, VERBATIM } from './fields.js';
import { parseInput, stringify } from './json.js';
import { button, exactText } from './layout.js';

const TYPES = ['String', 'Number', 'Boolean', 'JSON'];

/** Common queue policy keys as [name, type, help]. Prefixed with `x-`, they are also queue arguments. */
export const QUEUE_KEYS = [
  [
    'dead-letter-exchange',
    'String',
    'The exchange for rejected, expired and dropped messages. Leave empty for the default exchange.',
  ],
  ['dead-letter-routing-key', 'String', 'Replaces the routing key of dead letters.'],
  ['message-ttl', 'Number', 'How long a message can stay queued before it expires, in milliseconds.'],
  ['max-length', 'Number', 'Maximum number of ready messages. By default, the queue drops the oldest ones.'],
  ['max-length-bytes', 'Number', 'Maximum size of the ready messages. By default, the queue drops the oldest ones.'],
  ['overflow', 'String', 'drop-head, reject-publish, or for classic queues reject-publish-dlx.'],
  [
    'expires',
    'Number',
    'How long the queue can go unused before it is deleted along with its messages, in milliseconds.',
  ],
  ['delivery-limit', 'Number', 'Failed deliveries after which a quorum queue drops or dead-letters a message.'],
  ['fairness-key', 'String', 'Shares the consumers between keys: routing-key, or header:NAME.'],
  ['max-unacked', 'Number', 'Maximum number of unacknowledged messages, across all consumers.'],
  ['max-delivery-rate', 'String', 'Maximum delivery rate across all consumers, such as 90/s or 30/m.'],
  ['max-unacked-per-key', 'Number', 'Maximum number of unacknowledged messages for each fairness key.'],
  ['max-delivery-rate-per-key', 'String', 'Maximum delivery rate for each key, such as 90/s or 30/m.'],
  ['max-age', 'String', 'Age at which a stream deletes messages, such as 7D or 12h.'],
];

export const ALTERNATE_EXCHANGE = ['alternate-exchange', 'String', 'The exchange for messages that match no binding.'];

/** Lists the values as JSON, so that `5`, `"5"` and an empty string are distinguishable. Returns null if empty. */
export function argumentList(values) {
  const entries = Object.entries(values ?? {});
  if (!entries.length) return null;
  return element(
    'ul',
    { class: 'arguments' },
    entries.map(([name, value]) => element('li', {}, element('code', {}, exactText(`${name}: ${stringify(value)}`)))),
  );
}

/**
 * An editor with one row per entry, read back with `readArguments`. Use at most one per form. `known` lists the keys
 * that get a shortcut button, in the format of `QUEUE_KEYS`. `values` holds the initial entries.
 */
export function argumentsField(legend, known = [], values = {}) {
  const rows = element(
    'div',
    { class: 'entries' },
    Object.entries(values).map(([name, value]) => {
      const type = typeOf(value);
      return entryRow([name, type], type === 'String' ? value : stringify(value));
    }),
  );
  const add = (key) => () => {
    rows.append(entryRow(key, ''));
    rows.lastChild.querySelector(key[0] ? '.value' : '.key').focus();
  };
  return element(
    'fieldset',
    {},
    element('legend', {}, legend),
    rows,
    element(
      'div',
      { class: 'keys' },
      known.map((key) => button(`+ ${key[0]}`, add(key))),
      button(known.length ? '+ other' : '+ entry', add(['', 'String'])),
    ),
  );
}

function typeOf(value) {
  return { string: 'String', number: 'Number', bigint: 'Number', boolean: 'Boolean' }[typeof value] ?? 'JSON';
}

/** @param {string[]} key In the format of `QUEUE_KEYS`. */
function entryRow([name, type, help], value) {
  const remove = () => {
    entry.closest('fieldset').querySelector('.keys button').focus();
    entry.remove();
  };
  const entry = element(
    'div',
    { class: 'entry' },
    element('input', {
      class: 'key',
      'aria-label': 'Key',
      placeholder: 'Key',
      value: name,
      required: true,
      ...VERBATIM,
    }),
    element('input', { class: 'value', 'aria-label': 'Value', placeholder: 'Value', value, ...VERBATIM }),
    element('select', { 'aria-label': 'Value type' }, options(TYPES, type)),
    button('×', remove, { 'aria-label': 'Remove this entry' }),
    help && element('small', {}, help),
  );
  return entry;
}

/** Reads the entries of a form's `argumentsField`. Throws on a duplicate key or a value of the wrong type. */
export function readArguments(form) {
  const values = new Map();
  for (const entry of form.querySelectorAll('.entry')) {
    const [name, text, type] = [...entry.querySelectorAll('input, select')].map(({ value }) => value);
    if (values.has(name)) throw new Error(`Duplicate key ${name}. Remove one entry.`);
    if (!hasType(text, type))
      throw new Error(`The value “${text}” for ${name} is not of type ${type}. Change the value or the type.`);
    values.set(name, type === 'String' ? text : parseInput(text));
  }
  return Object.fromEntries(values);
}

function hasType(text, type) {
  if (type === 'String') return true;
  try {
    return typeOf(JSON.parse(text)) === type || type === 'JSON';
  } catch {
    return false;
  }
}
