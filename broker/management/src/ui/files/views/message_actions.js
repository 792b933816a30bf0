// Dialogs that replay, move or discard messages by ID, and leave all others where they are.

import { find, get, path, send } from '../api.js';
import { ask, notifyFailure, PartialFailure, requireConsent } from '../dialog.js';
import { numberField, objectField } from '../fields.js';
import { count, counted } from '../format.js';

/** IDs per request, which is the API's maximum. */
const BATCH = 1000;

/** The number of different reasons for skipped messages that a report lists. */
const REASONS_MAX = 3;

const REPLAY = { route: 'replay', verb: 'replayed' };
const DISCARD = { route: 'discard', verb: 'discarded' };

/**
 * @typedef {import('./message_list.js').MessageList} MessageList
 * @typedef {{ name: string, vhost: string }} Queue
 */

/**
 * The messages that an action applies to.
 *
 * @typedef {object} Source
 * @property {string} target The queue's API path.
 * @property {number} total
 * @property {Iterable<string[]> | AsyncIterable<string[]>} pages Their IDs, in queue order.
 * @property {Set<string>} [selected] Loses each ID once the broker has reported on it, so that after an interruption it
 *   is exactly what is left to do.
 */

/**
 * @param {MessageList} list
 * @param {string[]} ids
 * @returns {Source}
 */
function selectionOf({ target, selected }, ids) {
  return { target, total: ids.length, pages: [ids], selected };
}

/** Yields the IDs of a queue's first `total` messages, a search step at a time. */
async function* firstIds(target, total) {
  let left = total;
  let cursor;
  do {
    const step = await get(`warren/${target}/search`, { cursor, limit: left });
    // Stop at the initial depth, or a message that fails again would be replayed twice.
    if (cursor === undefined) left = Math.min(left, step.total);
    left -= step.scanned;
    cursor = step.next;
    yield step.ids;
  } while (cursor !== undefined && left > 0);
}

/** Returns the dialog that replays messages from the head of a queue. `preset` is the suggested number. */
export function replayFirst({ name, target }, preset) {
  return {
    title: `Replay dead letters from ${name}?`,
    consequence:
      'Messages at the head of this queue are returned to their original queues, in order. They may expire again there, or be lost when a temporary queue is deleted.',
    fields: numberField('Messages', 'total', { min: 1, required: true, value: preset }),
    action: 'Replay',
    run(values, _form, progress) {
      const total = Number(values.total);
      return inBatches({ target, total, pages: firstIds(target, total) }, REPLAY, progress);
    },
  };
}

/**
 * @param {Queue} queue
 * @param {MessageList} list
 */
export function replaySelected({ name, vhost }, list) {
  const ids = list.selection;
  ask({
    title: `Replay ${counted(ids.length, 'message')} from ${name}?`,
    vhost,
    consequence:
      'Each selected message returns to the end of its source queue, where it may fail or expire again. All other messages stay here, in order.',
    action: `Replay ${counted(ids.length, 'message')}`,
    run: (_values, _form, progress) => inBatches(selectionOf(list, ids), REPLAY, progress),
  });
}

/**
 * @param {Queue} queue
 * @param {MessageList} list
 */
export function moveSelected({ name, vhost }, list) {
  const ids = list.selection;
  ask({
    title: `Move ${counted(ids.length, 'message')} from ${name}`,
    vhost,
    consequence:
      'The selected messages move to the end of the destination, in order. Messages with an expiration property may expire there.',
    fields: objectField('To queue', 'destination', { kind: 'queue', vhost }),
    action: `Move ${counted(ids.length, 'message')}`,
    async run({ destination }, form, progress) {
      const queue = await find(path('queues', vhost, destination));
      const risks = queue ? risksOfLoss(queue) : [];
      if (risks.length) requireConsent(form, `${destination} ${risks.join(', and ')}.`);
      return inBatches(selectionOf(list, ids), { route: 'move', verb: 'moved', body: { destination } }, progress);
    },
  });
}

/** Returns the ways in which a queue can lose unconsumed messages. */
export function risksOfLoss(queue) {
  const has = (key) => `x-${key}` in queue.arguments || key in queue.effective_policy_definition;
  return [
    has('expires') && 'expires when unused, losing its messages',
    (has('message-ttl') || has('max-age')) && 'keeps messages only for a limited time',
    queue.auto_delete && 'is deleted along with its messages when the last consumer unsubscribes',
    !queue.durable && 'loses its messages when the broker restarts',
  ].filter(Boolean);
}

/**
 * @param {Queue} queue
 * @param {MessageList} list
 */
export function discardSelected({ name, vhost }, list) {
  const ids = list.selection;
  ask({
    title: `Discard ${counted(ids.length, 'message')} from ${name}?`,
    vhost,
    consequence:
      'This permanently deletes the selected messages, without dead-lettering them. All other messages stay here, in order.',
    action: `Discard ${counted(ids.length, 'message')}`,
    isDangerous: true,
    run: (_values, _form, progress) => inBatches(selectionOf(list, ids), DISCARD, progress),
  });
}

/**
 * Sends the IDs of a source to `route`, whose response counts the handled messages in the field `verb`.
 *
 * @param {Source} source
 * @param {{ route: string, verb: string, body?: object }} action
 * @param {(status: string) => boolean} progress See `ask`.
 */
async function inBatches({ target, total, pages, selected }, { route, verb, body }, progress) {
  let pending = [];
  let done = 0;
  /** @type {Map<string, number>} The number of skipped messages by reason. */
  const skipped = new Map();
  const summary = () => [`${counted(done, 'message')} ${verb}.`, ...explainSkipped(skipped)].join(' ');
  try {
    for await (const ids of pages) {
      pending = ids;
      while (pending.length && progress(`${count(done)} of ${count(total)} ${verb}. Keep this tab open.`)) {
        const batch = pending.slice(0, BATCH);
        const outcome = await send('POST', `warren/${target}/${route}`, { ...body, ids: batch });
        const remaining = outcome.remaining ?? [];
        done += outcome[verb];
        for (const { reason } of outcome.skipped ?? []) skipped.set(reason, (skipped.get(reason) ?? 0) + 1);
        for (const id of new Set(batch).difference(new Set(remaining))) selected?.delete(id);
        pending = remaining.concat(pending.slice(BATCH));
      }
      if (pending.length) break;
    }
  } catch (error) {
    if (!done && !skipped.size && !error.isOutcomeUnknown) throw error;
    const mayDuplicate = error.isOutcomeUnknown && route !== 'discard';
    const sentences = [
      asSentence(error.message),
      `${error.isOutcomeUnknown ? 'At least ' : ''}${summary()}`,
      `The rest are still ${selected ? 'selected' : 'in the queue'}, so you can try again.`,
      mayDuplicate && `Messages that were in transit may be ${verb} twice.`,
    ];
    throw new PartialFailure(sentences.filter(Boolean).join(' '));
  }
  const report = pending.length ? `Stopped early. ${summary()}` : summary();
  if (!skipped.size) return report;
  // Unlike a success message, this stays until the user has read it.
  notifyFailure({ message: report });
  return undefined;
}

/** Returns one sentence for each reason why messages were skipped. */
function explainSkipped(skipped) {
  const groups = [...skipped];
  const sentences = groups
    .slice(0, REASONS_MAX)
    .map(([reason, total]) => `${count(total)} skipped: ${asSentence(reason)}`);
  const others = groups.slice(REASONS_MAX).reduce((sum, [, total]) => sum + total, 0);
  if (others) sentences.push(`${count(others)} skipped for other reasons.`);
  return sentences;
}

function asSentence(text) {
  return text.replace(/\.?$/, '.');
}
