// Message browser: shows a queue's messages with their exact properties, headers and payloads.

import { get } from '../api.js';
import { attempt } from '../dialog.js';
import { element } from '../elements.js';
import { bytes, count, counted, time } from '../format.js';
import { indent, stringify } from '../json.js';
import { actions, button, download, exactText, hint, pairs, section, valueText } from '../layout.js';

/** Number of messages to fetch per click. */
const PEEKED = 20;

/** Length of the payload preview in a collapsed row, in characters. */
const PREVIEW = 160;

/** Maximum number of bytes to fetch from each payload. */
const TRUNCATED = 20000;

const DEATH_REASONS = new Map([
  ['rejected', 'a consumer rejected it'],
  ['expired', 'it expired'],
  ['maxlen', 'it exceeded the length limit'],
  ['delivery_limit', 'it exceeded the delivery limit'],
]);

/** The last fetch: the queue's `target`, `skip`, the time `at`, the `messages`, and which of them are `opened`. */
let peeked = null;

// After a purge or a move, the fetched messages may no longer be in the queue.
document.addEventListener('changed', () => {
  peeked = null;
});
addEventListener('hashchange', () => {
  peeked = null;
});

export function messageSection(queue, { refresh }) {
  const { target, messages_ready: ready, messages_unacknowledged: held, delayed_exchange: isDelayed } = queue;
  const read = async (skip) => {
    const messages = await get(`warren/${target}/messages`, {
      skip,
      count: PEEKED,
      truncate: TRUNCATED,
      typed_headers: true,
    });
    peeked = { target, skip, messages, at: Date.now(), opened: new Set() };
    refresh();
  };
  const readButton = (label, skip, disabled = false) => button(label, () => attempt(() => read(skip)), { disabled });
  if (peeked?.target !== target) {
    return section(
      ['Messages', readButton('Read messages', 0)],
      hint('Reading messages here does not take them from consumers or change their order.'),
    );
  }
  const { skip, messages, at } = peeked;
  const end = skip + messages.length;
  const controls = actions(
    readButton('Refresh', skip),
    readButton('Previous', Math.max(0, skip - PEEKED), skip === 0),
    readButton('Next', end, end >= ready),
  );
  if (!messages.length)
    return section(['Messages', controls], hint(`No ${skip ? 'more ' : ''}messages were ready at ${time(at)}.`));
  return section(
    ['Messages', controls],
    hint(
      `Messages ${count(skip + 1)} to ${count(end)} in ${isDelayed ? 'arrival' : 'delivery'} order, as of ${time(at)}`,
    ),
    held > 0 && hint(`Consumers are holding ${counted(held, 'unacknowledged message')}, which this list cannot show.`),
    element(
      'div',
      { class: 'messages', id: `messages-${at}` },
      messages.map((message) => openable(message, peeked)),
    ),
  );
}

/** An expandable message row. The content is rendered lazily, because it can have thousands of elements. */
function openable(message, { target, opened }) {
  const payload = decode(message);
  const ontoggle = ({ currentTarget: details }) => {
    if (details.childElementCount === 1) details.append(content(message, payload, target));
    if (details.open) opened.add(message);
    else opened.delete(message);
  };
  return element(
    'details',
    { ontoggle, open: opened.has(message) },
    element(
      'summary',
      {},
      element('span', { class: 'number' }, count(message.place + 1)),
      element('span', { class: 'preview' }, preview(payload.text)),
      message.redelivered && element('span', { class: 'tag' }, 'redelivered'),
      element('span', { class: 'number' }, bytes(message.payload_bytes)),
    ),
    opened.has(message) && content(message, payload, target),
  );
}

function preview(text) {
  if (text === null) return element('i', {}, 'Binary payload');
  return valueText(text.length > PREVIEW ? `${text.slice(0, PREVIEW)}…` : text);
}

/** Returns a payload's raw `octets`, and its `text` (null if it isn't UTF-8). */
function decode({ payload, payload_encoding: encoding, payload_bytes: size }) {
  const octets =
    encoding === 'string'
      ? new TextEncoder().encode(payload)
      : Uint8Array.from(atob(payload), (character) => character.charCodeAt(0));
  const isCut = octets.length < size;
  try {
    // Truncation may have split a character, which `stream` tolerates.
    return {
      octets,
      isCut,
      text: new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(octets, { stream: isCut }),
    };
  } catch {
    return { octets, isCut, text: null };
  }
}

function content(message, { octets, text, isCut }, target) {
  const { headers, timestamp, ...properties } = message.properties;
  const indented = text && !isCut ? indent(text) : null;
  return element(
    'div',
    { class: 'message' },
    death(headers?.['x-death']?.[0]),
    pairs({
      exchange: message.exchange,
      'routing key': message.routing_key,
      offset: message.offset,
      ...properties,
      timestamp: timestamp === undefined ? null : withDate(timestamp),
    }),
    message.typed_headers.length > 0 && [element('h3', {}, 'Headers'), headerList(message.typed_headers)],
    element(
      'div',
      { class: 'bar' },
      element('h3', {}, text === null ? 'Payload in hexadecimal' : 'Payload'),
      button('Download', () => attempt(() => save(message, target))),
    ),
    element('pre', { tabindex: 0 }, text === null ? hexadecimal(octets) : exactText(text)),
    isCut && hint(`These are the first ${count(octets.length)} bytes. Download the message for the full payload.`),
    indented?.includes('\n') &&
      element(
        'details',
        {},
        element('summary', {}, 'Indented JSON'),
        element('pre', { tabindex: 0 }, exactText(indented)),
      ),
  );
}

/** Explains the newest entry of `x-death`. A publisher can write any value there. */
function death(entry) {
  const reason = DEATH_REASONS.get(entry?.reason);
  if (!reason) return null;
  return element(
    'p',
    {},
    `According to x-death, ${reason} in the queue ${stringify(entry.queue)}. `,
    `It had been published to exchange ${stringify(entry.exchange)} with routing keys ${stringify(entry['routing-keys'])}.`,
  );
}

function headerList(fields) {
  return element(
    'ul',
    { class: 'headers' },
    fields.map(([name, type, value]) =>
      element(
        'li',
        {},
        element('b', {}, valueText(name)),
        element('small', {}, ` ${type}${type === 'bytes' || type === 'binary string' ? ' in hexadecimal' : ''} `),
        Array.isArray(value)
          ? headerList(value)
          : element('code', {}, valueText(type === 'timestamp' ? withDate(value) : value)),
      ),
    ),
  );
}

/** Appends the date to an AMQP timestamp in seconds. Some publishers send milliseconds, which are shown as is. */
function withDate(seconds) {
  return Number(seconds) < 1e11 ? `${seconds} (${time(Number(seconds) * 1000)})` : String(seconds);
}

function hexadecimal(octets) {
  return [...octets].map((octet) => octet.toString(16).padStart(2, '0')).join(' ');
}

async function save(message, target) {
  let whole = message;
  if (decode(message).isCut) {
    [whole] = await get(`warren/${target}/messages`, { skip: message.place, count: 1 });
    if (!whole || fingerprint(whole) !== fingerprint(message)) {
      throw new Error('The message is no longer at this position in the queue. Read the messages again.');
    }
  }
  download(`message-${message.place + 1}`, decode(whole).octets);
}

/**
 * Identifies a message by its content. The API addresses messages by position, which may have shifted, and IDs can be
 * reused after a restart.
 */
function fingerprint(message) {
  const start = decode(message).octets.slice(0, TRUNCATED);
  return stringify([message.id, message.routing_key, message.properties, message.payload_bytes, hexadecimal(start)]);
}
