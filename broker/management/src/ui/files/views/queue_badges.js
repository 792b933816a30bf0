// Badges for the settings that decide when messages leave a queue: TTLs, limits, keys and dead-lettering.

import { element } from '../elements.js';
import { bytes, count, counted } from '../format.js';

/** Returns a badge for each such setting, whether it comes from an argument or a policy. */
export function queueBadges(queue) {
  const badges = queue.type === 'stream' ? streamBadges(queue) : classicAndQuorumBadges(queue);
  return badges.some(Boolean) && element('ul', { class: 'badges', 'aria-label': 'Settings' }, badges);
}

// Which of an argument and a policy applies depends on the key. See docs/reference/queue-arguments.md.

function classicAndQuorumBadges(queue) {
  const smaller = (key) => smallest(argument(queue, key), policy(queue, key));
  const exchange = argument(queue, 'dead-letter-exchange') ?? policy(queue, 'dead-letter-exchange');
  const key = argument(queue, 'dead-letter-routing-key') ?? policy(queue, 'dead-letter-routing-key');
  return [
    badge(smaller('message-ttl'), (ttl) => [`TTL ${period(ttl)}`, `Messages expire after ${period(ttl)}.`]),
    badge(exchange, (name) => [
      'DLX',
      `Dead letters go to ${name ? `the exchange ${name}` : 'the default exchange'}${key ? ` with routing key ${key}` : ''}.`,
    ]),
    badge(smaller('max-length'), (limit) => [`Max ${count(limit)}`, `Holds up to ${counted(limit, 'ready message')}.`]),
    badge(smaller('max-length-bytes'), sizeLimit),
    queue.type === 'quorum' &&
      badge(smaller('delivery-limit'), (limit) => [
        `Delivery limit ${count(limit)}`,
        `A message is dropped or dead-lettered once it has failed more than ${counted(limit, 'time')}.`,
      ]),
    badge(smaller('expires'), (unused) => [
      `Expires ${period(unused)}`,
      `The queue is deleted once it has been unused for ${period(unused)}.`,
    ]),
    keyBadge(queue),
    ...limitBadges(queue.limits ?? {}),
  ];
}

/** A queue has one key. If it has an ordering key, that is also its fairness key. */
function keyBadge(queue) {
  const source = (key) => (argument(queue, key) ?? policy(queue, key))?.toString().replace(/^header:/, '');
  return (
    badge(source('ordering-key'), (key) => [`Ordered by ${key}`, `Delivers one message at a time for each ${key}.`]) ??
    badge(source('fairness-key'), (key) => [`Fair by ${key}`, `Consumers are shared evenly by ${key}.`])
  );
}

function limitBadges(limits) {
  return [
    ['', '', 'across all consumers'],
    ['-per-key', ' per key', 'for each key'],
  ].flatMap(([suffix, label, scope]) => [
    badge(limits[`max-unacked${suffix}`], (limit) => [
      `Max ${count(limit)} unacked${label}`,
      `At most ${counted(limit, 'unacknowledged message')} ${scope}.`,
    ]),
    badge(limits[`max-delivery-rate${suffix}`], (limit) => [
      `Max ${limit}${label}`,
      `Deliveries are limited to ${limit} ${scope}.`,
    ]),
  ]);
}

function streamBadges(queue) {
  const setting = (key) => policy(queue, key) ?? argument(queue, key);
  return [
    badge(setting('max-age'), (age) => [`Max age ${age}`, `Messages older than ${age} are deleted.`]),
    badge(setting('max-length-bytes'), sizeLimit),
  ];
}

function argument(queue, key) {
  return queue.arguments?.[`x-${key}`];
}

function policy(queue, key) {
  return queue.effective_policy_definition?.[key];
}

/** Returns the smallest limit. Negative values mean "unlimited", and large ones are BigInts, which `Math.min` rejects. */
function smallest(...values) {
  const limits = values.filter((value) => ['number', 'bigint'].includes(typeof value) && value >= 0);
  return limits.toSorted((one, other) => (one < other ? -1 : 1))[0];
}

/** Renders a badge if the setting has a value. `describe` maps the value to a label and an explanation. */
function badge(value, describe) {
  if (value === undefined) return null;
  const [label, title] = describe(value);
  return element('li', { title }, label);
}

function sizeLimit(limit) {
  return [`Max ${bytes(limit)}`, `Holds up to ${bytes(limit)} of messages.`];
}

/** Formats milliseconds in the largest unit that needs no rounding. */
function period(milliseconds) {
  const units = { d: 86400000, h: 3600000, min: 60000, s: 1000 };
  const value = Number(milliseconds);
  const [unit, size] = Object.entries(units).find(([, size]) => value >= size && value % size === 0) ?? ['ms', 1];
  return `${count(value / size)} ${unit}`;
}
