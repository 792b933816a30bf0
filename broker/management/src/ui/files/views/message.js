// One message, with its exact payload, properties and headers.

import { get } from '../api.js';
import { attempt } from '../dialog.js';
import { element } from '../elements.js';
import { bytes, count, time } from '../format.js';
import { indent, stringify } from '../json.js';
import { button, download, exactText, hint, link, pairs, valueText } from '../layout.js';

/** Length of a payload preview, in characters. */
const PREVIEW = 200;

/** The label and the explanation for each reason in `x-death`. */
const DEATH_REASONS = new Map([
  ['rejected', ['Rejected', 'A consumer rejected it.']],
  ['expired', ['Expired', 'Its TTL ran out.']],
  ['maxlen', ['Length limit', 'The queue was over its length limit.']],
  ['delivery_limit', ['Delivery limit', 'It was redelivered too often.']],
]);

/** The headers that dead-lettering adds. */
const DEATH_HEADER = /^x-(death$|first-death-|last-death-|last-failure$)/;

/** Captures a JSON string, with the colon that follows if it is a key. */
const JSON_STRING = /("(?:[^"\\]|\\.)*":?)/;

export function reasonLabel(reason) {
  return DEATH_REASONS.get(reason)?.[0] ?? reason;
}

/** The start of the payload on one line, with the first occurrence of `searched` highlighted. */
export function preview(message, searched) {
  const { text } = decode(message);
  if (text === null) return element('i', {}, 'Binary payload');
  const shown = text.length > PREVIEW ? `${text.slice(0, PREVIEW)}…` : text;
  const start = searched ? asciiLowercase(shown).indexOf(asciiLowercase(searched)) : -1;
  if (start < 0) return valueText(shown);
  const end = start + searched.length;
  const match = element('mark', {}, exactText(shown.slice(start, end)));
  return [exactText(shown.slice(0, start)), match, exactText(shown.slice(end))];
}

/** Folds case like the broker's search. Unlike `toLowerCase`, it never changes the length. */
function asciiLowercase(text) {
  return text.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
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

/**
 * An open message of `queue`.
 *
 * @param {{ isExact: boolean, toggle: () => void }} format Whether to show JSON as it was published instead of indented.
 */
export function messageDetails(message, queue, format) {
  const { headers, timestamp, ...properties } = message.properties;
  return element(
    'div',
    { class: 'message' },
    payloadPanel(message, queue, format),
    element(
      'div',
      { class: 'facts' },
      message.death && deathFacts(message.death, headers?.['x-death']?.[0], queue),
      element('h3', {}, 'Properties'),
      pairs({
        exchange: message.exchange,
        'routing key': message.routing_key,
        offset: message.offset,
        redelivered: message.redelivered || null,
        ...properties,
        timestamp: timestamp === undefined ? null : withDate(timestamp),
      }),
      message.typed_headers.length > 0 && headerFacts(message.typed_headers),
    ),
  );
}

function payloadPanel(message, queue, { isExact, toggle }) {
  const { octets, text, isCut } = decode(message);
  const indented = text && !isCut ? indent(text) : null;
  let shown;
  if (text === null) shown = hexadecimal(octets);
  else if (indented && !isExact) shown = highlighted(indented);
  else shown = exactText(text);
  return element(
    'div',
    { class: 'payload' },
    element(
      'div',
      { class: 'bar' },
      element(
        'h3',
        {},
        text === null ? 'Payload in hexadecimal ' : 'Payload ',
        element('small', {}, bytes(message.payload_bytes)),
      ),
      indented && button('Exact text', toggle, { 'aria-pressed': String(isExact) }),
      button('Download', () => attempt(() => save(message, queue))),
    ),
    element('pre', { tabindex: 0 }, shown),
    isCut && hint(`These are the first ${count(octets.length)} bytes. Download the message for the full payload.`),
  );
}

function highlighted(json) {
  return json.split(JSON_STRING).map((part, index) => {
    // Outside its strings, valid JSON has no characters that could be invisible.
    if (index % 2 === 0) return part;
    if (part.endsWith(':')) return [element('span', { class: 'json-key' }, exactText(part.slice(0, -1))), ':'];
    return element('span', { class: 'json-string' }, exactText(part));
  });
}

/** Explains a death. `entry` is the newest entry of `x-death`, where a publisher can write any value. */
function deathFacts(death, entry, { vhost }) {
  const asText = (value) => (typeof value === 'string' ? value : stringify(value));
  const keys = entry?.['routing-keys'];
  return [
    element('h3', {}, 'Dead-lettered'),
    pairs({
      reason: DEATH_REASONS.get(death.reason)?.[1] ?? death.reason,
      'source queue': link(['queues', vhost, death.source], exactText(death.source)),
      time: death.time < 1e11 ? time(death.time * 1000) : death.time,
      attempts: death.attempts,
      'last failure': death.failure,
      'original exchange': asText(entry?.exchange),
      'original routing key': asText(Array.isArray(keys) && keys.length === 1 ? keys[0] : keys),
    }),
    !death.replayable &&
      hint(
        'These details come from the x-death header, but the message was published, moved or migrated to this queue. You can move it, but not replay it.',
      ),
  ];
}

function headerFacts(fields) {
  const { own, death } = Object.groupBy(fields, ([name]) => (DEATH_HEADER.test(name) ? 'death' : 'own'));
  return [
    element('h3', {}, 'Headers'),
    own && headerList(own),
    death && element('details', {}, element('summary', {}, 'x-death and related headers'), headerList(death)),
  ];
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

async function save(message, { target }) {
  let whole = message;
  if (decode(message).isCut) {
    [whole] = await get(`warren/${target}/messages`, { ids: message.id });
    if (!whole) throw new Error('The message is no longer in the queue, or a consumer is holding it.');
  }
  download(`message-${message.id}`, decode(whole).octets);
}
