// Queue actions and their confirmation dialogs.

import { find, get, path, send } from '../api.js';
import { ask, explain, PartialFailure, requireConsent } from '../dialog.js';
import { numberField, objectField, selectField } from '../fields.js';
import { counted } from '../format.js';
import { actionBar, button, dangerButton, open } from '../layout.js';
import { END_OF_BINDING } from './bindings.js';
import { replayFirst, risksOfLoss } from './message_actions.js';
import { publish } from './publish.js';

/** Number of messages to move or remove per request. */
const BATCH = 200;

/** Buttons for the actions that the queue and the user's tags allow. `queue.target` is the queue's API path. */
export function queueActions(queue, { user, query }) {
  const opens =
    (dialog, ...more) =>
    () =>
      ask({ vhost: queue.vhost, ...dialog(queue, ...more) });
  const purgeButton = dangerButton('Purge messages', opens(purge));
  const publishButton = button('Publish', () => publish({ vhost: queue.vhost, queue: queue.name }));
  // A delayed exchange's internal queue can only be purged.
  if (queue.delayed_exchange) return actionBar([], [purgeButton]);
  if (queue.exclusive) return actionBar([publishButton], []);
  // These actions take messages from the head of the queue. Next to search results, they would seem to take the matches.
  const isFiltered = Boolean(query.search || query.reason || query.source);
  const hasDeadLetters = queue.diagnosis?.condition === 'dead_letters' && !isFiltered;
  const isPaused = queue.state === 'paused';
  const mayPause = user.has('policymaker');
  const mayRemove = queue.type !== 'stream' && !isPaused && !isFiltered;
  // Discarding from the head fetches messages, so limits would stop it. Selected messages can still be discarded.
  const hasLimits = Object.keys(queue.limits ?? {}).length > 0;
  return actionBar(
    [
      hasDeadLetters && button('Replay all', opens(replayFirst, queue.messages_ready), { class: 'primary' }),
      mayPause && isPaused && button('Resume', opens(resume), { class: 'primary' }),
      publishButton,
    ],
    [
      hasDeadLetters && button('Replay first', opens(replayFirst, 1)),
      mayPause && !isPaused && button('Pause deliveries', opens(pause)),
      mayRemove && button('Move messages', opens(move)),
      mayRemove && !hasLimits && dangerButton('Discard messages', opens(discard)),
      purgeButton,
      dangerButton('Delete queue', opens(remove)),
    ],
  );
}

/**
 * Processes up to `total` messages in batches and returns a summary. `request(count)` processes at most `count`
 * messages and resolves to the actual number. For `progress`, see `ask`.
 */
async function inBatches(total, verb, progress, request) {
  let done = 0;
  let isStopped = false;
  try {
    while (done < total && !isStopped) {
      const handled = await request(Math.min(BATCH, total - done));
      if (!handled) break;
      done += handled;
      isStopped = !progress(`${counted(done, 'message')} ${verb} so far. Keep this tab open.`);
    }
  } catch (error) {
    if (!done && !error.isOutcomeUnknown) throw error;
    // The last request may have taken effect, and a crash may have rolled back the previous one.
    const amount = `${error.isOutcomeUnknown ? 'About ' : ''}${counted(done, 'message')}`;
    throw new PartialFailure(`${amount} ${verb} before an error: ${explain(error)}`);
  }
  return `${isStopped && done < total ? 'Stopped early. ' : ''}${counted(done, 'message')} ${verb}.`;
}

function move({ vhost, name, target, messages_ready: ready }) {
  return {
    title: `Move messages from ${name}`,
    consequence:
      'Messages move from the head of this queue to the tail of the destination, in order. Messages with an expiration property may expire there.',
    fields: [
      objectField('To queue', 'destination', { kind: 'queue', vhost }),
      numberField('Messages', 'total', { min: 1, required: true, value: ready || 1 }),
    ],
    action: 'Move',
    async run({ destination, total }, form, progress) {
      const queue = await find(path('queues', vhost, destination));
      const risks = queue ? risksOfLoss(queue) : [];
      if (risks.length) requireConsent(form, `${destination} ${risks.join(', and ')}.`);
      return inBatches(
        Number(total),
        'moved',
        progress,
        async (count) => (await send('POST', `warren/${target}/move`, { count, destination })).moved,
      );
    },
  };
}

function discard({ name, target, consumers }) {
  const held = consumers
    ? ' Unacknowledged messages are not affected. To discard a message that keeps being redelivered, stop the consumers first.'
    : '';
  return {
    title: `Discard messages from the head of ${name}?`,
    consequence: `This removes whichever ready messages are at the head of the queue when you confirm, which may not be the ones you viewed.${held}`,
    fields: [
      numberField('Messages', 'total', { min: 1, required: true, value: 1 }),
      selectField(
        'Ack mode',
        'ackmode',
        [
          ['reject_requeue_false', 'Reject'],
          ['ack_requeue_false', 'Acknowledge'],
        ],
        {
          help: 'Either option can delete messages permanently. A rejected message survives only if it is dead-lettered to a queue that is not full. To keep messages, use Move.',
        },
      ),
    ],
    action: 'Discard',
    isDangerous: true,
    run: ({ ackmode, total }, _, progress) =>
      inBatches(
        Number(total),
        'discarded',
        progress,
        async (count) =>
          (await send('POST', `${target}/get`, { count, ackmode, encoding: 'auto', truncate: 0 })).length,
      ),
  };
}

function pause({ name, target, owner }) {
  return {
    title: `Pause ${name}?`,
    owner,
    consequence:
      'Deliveries stop until you resume the queue. Publishing continues, so messages build up and may be dropped by a TTL or length limit. You cannot move, replay or discard messages while the queue is paused.',
    action: 'Pause',
    run: () => send('PUT', `${target}/pause`).then(() => 'Deliveries paused.'),
  };
}

function resume({ name, target, owner, messages_ready: ready, consumers }) {
  return {
    title: `Resume ${name}?`,
    owner,
    consequence: `The queue has ${counted(ready, 'ready message')} and ${counted(consumers, 'consumer')}.`,
    action: 'Resume',
    run: () => send('PUT', `${target}/resume`).then(() => 'Deliveries resumed.'),
  };
}

/**
 * Asks for confirmation again if the dialog showed an empty queue or virtual host but messages have arrived since.
 * `field` is the API field with the message count.
 */
export async function confirmLateMessages(form, target, field, shown) {
  if (shown > 0) return;
  const current = await get(target, { columns: field });
  if (current[field] > 0) requireConsent(form, 'New messages have arrived and will also be deleted.');
}

function purge({ name, target, messages_ready: ready, messages_delayed: delayed = 0, messages_unacknowledged: held }) {
  const others = delayed ? ` It also deletes up to ${counted(delayed, 'message')} waiting to be retried.` : '';
  const kept = held ? ` Consumers keep ${counted(held, 'unacknowledged message')}.` : '';
  return {
    title: `Purge ${name}?`,
    consequence: `This permanently deletes ${counted(ready, 'ready message')}, plus any that have arrived since this count.${others}${kept}`,
    action: 'Delete the messages',
    isDangerous: true,
    async run(_, form) {
      await confirmLateMessages(form, target, 'messages_ready', ready);
      await send('DELETE', `${target}/contents`);
      return 'Queue purged. Unacknowledged messages were not affected.';
    },
  };
}

function remove({ name, target, owner, messages, consumers }) {
  const rest = consumers ? ` ${counted(consumers, 'consumer')} will be cancelled.` : '';
  return {
    title: `Delete the queue ${name}?`,
    owner,
    consequence: `This permanently deletes the queue, its bindings and ${counted(messages, 'message')}, plus any that have arrived since this count.${rest}`,
    sideEffects: [END_OF_BINDING],
    action: 'Delete the queue',
    isDangerous: true,
    async run(_, form) {
      await confirmLateMessages(form, target, 'messages', messages);
      await send('DELETE', target);
      open('queues');
      return `Deleted ${name}.`;
    },
  };
}
