// Changes of one queue. Each dialog says what will happen.

import { find, get, path, send } from '../api.js';
import { ask, explain, PartialFailure, requireConsent } from '../dialog.js';
import { numberField, objectField, selectField } from '../fields.js';
import { counted } from '../format.js';
import { actions, button, dangerButton, open } from '../layout.js';
import { END_OF_BINDING } from './bindings.js';
import { publish } from './publish.js';

/** Messages in one request that moves or removes them. */
const BATCH = 200;

/** Buttons for the actions that the queue and the user's tags allow. `queue.target`: its path in the API. */
export function queueActions(queue, { user }) {
  const opens =
    (dialog, ...more) =>
    () =>
      ask({ vhost: queue.vhost, ...dialog(queue, ...more) });
  const purgeButton = dangerButton('Purge', opens(purge));
  const publishButton = button('Publish', () => publish({ vhost: queue.vhost, queue: queue.name }));
  // The queue of a delayed exchange allows no other change.
  if (queue.delayed_exchange) return actions(purgeButton);
  if (queue.exclusive) return actions(publishButton);
  return actions(
    queue.diagnosis?.condition === 'dead_letters' && [
      button('Replay first', opens(replay, 1)),
      button('Replay all', opens(replay, queue.messages_ready), { class: 'primary' }),
    ],
    publishButton,
    user.has('policymaker') &&
      (queue.state === 'paused' ? button('Resume', opens(resume)) : button('Pause', opens(pause))),
    queue.type !== 'stream' &&
      queue.state !== 'paused' && [button('Move', opens(move)), dangerButton('Discard', opens(discard))],
    purgeButton,
    dangerButton('Delete', opens(remove)),
  );
}

/**
 * Handles messages in several requests, and returns a sentence with their number. `request` handles at most as many as
 * its argument, and resolves to their number. `progress`: see `ask`.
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
    // The last request may have had its effect, and a crash can undo the one before it.
    const amount = `${error.isOutcomeUnknown ? 'About ' : ''}${counted(done, 'message')}`;
    throw new PartialFailure(`${amount} ${verb} before an error: ${explain(error)}`);
  }
  return `${isStopped && done < total ? 'Stopped early. ' : ''}${counted(done, 'message')} ${verb}.`;
}

function replay({ name, target }, preset) {
  return {
    title: `Replay dead letters of ${name}?`,
    consequence:
      'The first messages return to the queues that they came from, in order. They can expire there again, or end with a temporary queue.',
    fields: numberField('Messages', 'total', { min: 1, required: true, value: preset }),
    action: 'Replay',
    run: ({ total }, _, progress) =>
      inBatches(
        Number(total),
        'replayed',
        progress,
        async (count) => (await send('POST', `warren/${target}/replay`, { count })).replayed,
      ),
  };
}

function move({ vhost, name, target, messages_ready: ready }) {
  return {
    title: `Move messages of ${name}`,
    consequence:
      'The first messages leave this queue and go to the end of the other one, in order. Those with the property expiration can expire there.',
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

/** Returns the reasons why a queue can drop messages that nobody has consumed. */
function risksOfLoss(queue) {
  const has = (key) => `x-${key}` in queue.arguments || key in queue.effective_policy_definition;
  return [
    has('expires') && 'expires with its messages when it is unused',
    (has('message-ttl') || has('max-age')) && 'keeps messages only for a limited time',
    queue.auto_delete && 'is deleted with its messages when its last consumer ends',
    !queue.durable && 'loses its messages at a restart',
  ].filter(Boolean);
}

function discard({ name, target, consumers }) {
  const held = consumers
    ? ' A message that a consumer holds is not ready. To discard one that returns in a loop, stop the consumers first.'
    : '';
  return {
    title: `Discard the first messages of ${name}?`,
    consequence: `This removes the ready messages that are first when you confirm. They can differ from those that you have read.${held}`,
    fields: [
      numberField('Messages', 'total', { min: 1, required: true, value: 1 }),
      selectField(
        'Settlement',
        'ackmode',
        [
          ['reject_requeue_false', 'Reject'],
          ['ack_requeue_false', 'Acknowledge'],
        ],
        {
          help: 'Both can delete messages for good. A rejected one survives if a dead-letter exchange routes it to a queue with room. To keep messages, use Move.',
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
      'Consumers get no more messages until you resume the queue. Publishers continue, so messages collect, and a TTL or a length limit can drop them. You cannot move, replay or discard them meanwhile.',
    action: 'Pause',
    run: () => send('PUT', `${target}/pause`).then(() => 'Deliveries are paused.'),
  };
}

function resume({ name, target, owner, messages_ready: ready, consumers }) {
  return {
    title: `Resume ${name}?`,
    owner,
    consequence: `The queue has ${counted(ready, 'ready message')} and ${counted(consumers, 'consumer')}.`,
    action: 'Resume',
    run: () => send('PUT', `${target}/resume`).then(() => 'Deliveries continue.'),
  };
}

/** Asks again if a dialog has shown no messages, and the queue or virtual host has some by now. `field`: the number in the API. */
export async function confirmLateMessages(form, target, field, shown) {
  if (shown > 0) return;
  const current = await get(target, { columns: field });
  if (current[field] > 0) requireConsent(form, 'Messages have arrived meanwhile, which this deletes, too.');
}

function purge({
  name,
  target,
  messages_ready: ready,
  messages_delayed: delayed = 0,
  messages_dlx: dead = 0,
  messages_unacknowledged: held,
}) {
  const waiting = delayed + dead;
  const others = waiting
    ? ` It also deletes up to ${counted(waiting, 'message')} in a retry delay or waiting as dead letters.`
    : '';
  const kept = held ? ` Clients keep ${counted(held, 'unacknowledged message')}.` : '';
  return {
    title: `Purge ${name}?`,
    consequence: `This deletes ${counted(ready, 'ready message')} for good, and all that have arrived since they were counted.${others}${kept}`,
    action: 'Delete the messages',
    isDangerous: true,
    async run(_, form) {
      await confirmLateMessages(form, target, 'messages_ready', ready);
      await send('DELETE', `${target}/contents`);
      return 'The queue is purged. Unacknowledged messages stay.';
    },
  };
}

function remove({ name, target, owner, messages, consumers }) {
  const rest = consumers ? ` ${counted(consumers, 'consumer')} will be cancelled.` : '';
  return {
    title: `Delete the queue ${name}?`,
    owner,
    consequence: `This deletes the queue with its bindings and ${counted(messages, 'message')} for good, and all that have arrived since they were counted.${rest}`,
    sideEffects: [END_OF_BINDING],
    action: 'Delete the queue',
    isDangerous: true,
    async run(_, form) {
      await confirmLateMessages(form, target, 'messages', messages);
      await send('DELETE', target);
      open('queues');
      return `${name} is deleted.`;
    },
  };
}
