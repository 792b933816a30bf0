// Dialogs that replay, move or discard the selected messages, and leave all others where they are.

import { find, path, send } from '../api.js';
import { ask, notifyFailure, PartialFailure, requireConsent } from '../dialog.js';
import { objectField } from '../fields.js';
import { count, counted } from '../format.js';

/** IDs per request, which is the API's maximum. */
const BATCH = 1000;

/** The number of different reasons for skipped messages that a report lists. */
const REASONS_MAX = 3;

/**
 * @typedef {import('./message_list.js').MessageList} MessageList
 * @typedef {{ name: string, vhost: string }} Queue
 */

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
    run: (_values, _form, progress) => inBatches(list, ids, { route: 'replay', verb: 'replayed' }, progress),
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
      return inBatches(list, ids, { route: 'move', verb: 'moved', body: { destination } }, progress);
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
    run: (_values, _form, progress) => inBatches(list, ids, { route: 'discard', verb: 'discarded' }, progress),
  });
}

/**
 * Sends `ids` to `route`, whose response counts the handled messages in the field `verb`. Messages are deselected once
 * the broker has reported on them, so after an interruption the selection is exactly what is left to do.
 *
 * @param {MessageList} list
 * @param {string[]} ids
 * @param {{ route: string, verb: string, body?: object }} action
 * @param {(status: string) => boolean} progress See `ask`.
 */
async function inBatches(list, ids, { route, verb, body }, progress) {
  let pending = ids;
  let done = 0;
  const skipped = [];
  const summary = () => [`${counted(done, 'message')} ${verb}.`, ...explainSkipped(skipped)].join(' ');
  try {
    while (pending.length && progress(`${count(done)} of ${count(ids.length)} ${verb}. Keep this tab open.`)) {
      const batch = pending.slice(0, BATCH);
      const outcome = await send('POST', `warren/${list.target}/${route}`, { ...body, ids: batch });
      const remaining = outcome.remaining ?? [];
      done += outcome[verb];
      skipped.push(...(outcome.skipped ?? []));
      for (const id of new Set(batch).difference(new Set(remaining))) list.selected.delete(id);
      pending = remaining.concat(pending.slice(BATCH));
    }
  } catch (error) {
    if (pending.length === ids.length && !error.isOutcomeUnknown) throw error;
    const mayDuplicate = error.isOutcomeUnknown && route !== 'discard';
    const sentences = [
      asSentence(error.message),
      `${error.isOutcomeUnknown ? 'At least ' : ''}${summary()}`,
      'The rest are still selected, so you can try again.',
      mayDuplicate && `Messages that were in transit may be ${verb} twice.`,
    ];
    throw new PartialFailure(sentences.filter(Boolean).join(' '));
  }
  const report = pending.length ? `Stopped early. ${summary()}` : summary();
  if (!skipped.length) return report;
  // Unlike a success message, this stays until the user has read it.
  notifyFailure({ message: report });
  return undefined;
}

/** Returns one sentence for each reason why messages were skipped. */
function explainSkipped(skipped) {
  const groups = [...Map.groupBy(skipped, ({ reason }) => reason)];
  const sentences = groups
    .slice(0, REASONS_MAX)
    .map(([reason, messages]) => `${count(messages.length)} skipped: ${asSentence(reason)}`);
  const others = groups.slice(REASONS_MAX).flatMap(([, messages]) => messages);
  if (others.length) sentences.push(`${count(others.length)} skipped for other reasons.`);
  return sentences;
}

function asSentence(text) {
  return text.replace(/\.?$/, '.');
}
