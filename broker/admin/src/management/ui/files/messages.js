// Messages with their properties and payloads.

import { notify } from './dialog.js';
import { element } from './elements.js';
import { bytes, count, counted } from './format.js';
import { pairs } from './layout.js';

/** Characters of a payload in a closed row. */
const PREVIEW = 160;

/** Bytes of each payload that the page requests. */
export const TRUNCATED = 20000;

/** Messages in one request that moves them. */
const BATCH = 200;

/**
 * Moves messages in several requests, and says how many. `request` moves at most as many as its argument, and resolves
 * to their number. Rejects if the first request fails.
 */
export async function inBatches(total, verb, request) {
  let done = 0;
  let problem = '';
  try {
    while (done < total) {
      const moved = await request(Math.min(BATCH, total - done));
      if (!moved) break;
      done += moved;
    }
  } catch (error) {
    if (!done) throw error;
    problem = ` Then the broker refused: ${error.message}`;
  }
  notify(`${counted(done, 'message')} ${verb}.${problem}`);
}

/** A list whose items open to show the whole message. */
export function messageList(messages) {
  return element('div', { class: 'messages' }, messages.map(openable));
}

function openable(message) {
  return element('details', { id: `message-${message.place}` },
    element('summary', {},
      element('span', { class: 'number' }, count(message.place + 1)),
      element('span', { class: 'preview' }, preview(message)),
      message.redelivered && element('span', { class: 'tag' }, 'redelivered'),
      element('span', { class: 'number' }, bytes(message.payload_bytes)),
    ),
    death(message) && element('p', {}, death(message)),
    pairs(properties(message)),
    element('pre', {}, payload(message)),
  );
}

/** Says why and where a message became a dead letter. */
function death({ properties: { headers } }) {
  const newest = headers?.['x-death']?.[0];
  const reasons = {
    rejected: 'A consumer rejected it',
    expired: 'It expired',
    maxlen: 'It exceeded the length limit',
    delivery_limit: 'It was returned too often',
  };
  if (!newest) return '';
  const times = newest.count > 1 ? ` ${count(newest.count)} times` : '';
  return `${reasons[newest.reason] ?? newest.reason}${times} in ${newest.queue}, at first ${time(newest.time)}.`;
}

function time(seconds) {
  return new Date(seconds * 1000).toLocaleString();
}

function preview({ payload, payload_encoding: encoding }) {
  return encoding === 'string' ? payload.slice(0, PREVIEW) : 'Binary payload';
}

function payload({ payload: text, payload_encoding: encoding, payload_bytes: size }) {
  const shown = encoding === 'string' ? pretty(text) : text;
  return size > TRUNCATED ? `${shown}\n… (${bytes(size)} in all)` : shown;
}

function pretty(text) {
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}

/** The properties and headers by name. A sentence shows the headers of dead letters. */
function properties({ exchange, routing_key: key, properties: { headers = {}, timestamp, ...others } }) {
  const kept = Object.entries(headers).filter(([name]) => !/^x-(first-|last-)?death/.test(name));
  return {
    exchange: exchange || '(default)',
    'routing key': key,
    ...others,
    timestamp: timestamp && time(timestamp),
    ...Object.fromEntries(kept),
  };
}
