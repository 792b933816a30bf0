// Changes of one queue. Each dialog says what will happen.

import { path, send } from './api.js';
import { replayButtons } from './dead_letters.js';
import { ask, field, notify } from './dialog.js';
import { element } from './elements.js';
import { counted } from './format.js';
import { inBatches } from './messages.js';

/** Buttons for the actions that the queue and the user's tags allow. */
export function queueActions({ details, target, bindings }, { user, refresh }) {
  const button = (label, question) => element('button', { type: 'button', onclick: () => ask(question) }, label);
  const change = (method, path, text) => async () => {
    await send(method, path);
    notify(text);
    refresh();
  };
  const purgeButton = button('Purge', purge(details, change('DELETE', `${target}/contents`, 'The queue is purged.')));
  // The queue of a delayed exchange allows no other change.
  if (details.delayed_exchange) return element('div', { class: 'actions' }, purgeButton);
  return element('div', { class: 'actions' },
    details.diagnosis.condition === 'dead_letters' && replayButtons(details, target, refresh),
    button('Publish', publish(details, refresh)),
    user.isPolicymaker && (details.state === 'paused'
      ? button('Resume', resume(details, change('PUT', `${target}/resume`, 'Deliveries continue.')))
      : button('Pause', pause(details, change('PUT', `${target}/pause`, 'Deliveries are paused.')))),
    details.type !== 'stream' && button('Move', move(details, target, refresh)),
    purgeButton,
    button('Delete', remove(details, bindings, target)),
  );
}

function publish({ vhost, name }, refresh) {
  return {
    title: `Publish to ${name}`,
    consequence: 'The message goes to this queue only, through the default exchange.',
    fields: [
      field('Payload', element('textarea', { name: 'payload', rows: 6, autofocus: true, spellcheck: 'false' })),
      field('Content type', element('input', { name: 'content_type', value: 'application/json' })),
    ],
    action: 'Publish',
    async run({ payload, content_type: type }) {
      const properties = { delivery_mode: 2, ...(type && { content_type: type }) };
      await send('POST', `${path('exchanges', vhost, 'amq.default')}/publish`, {
        routing_key: name, payload, payload_encoding: 'string', properties,
      });
      notify('The message is in the queue.');
      refresh();
    },
  };
}

function move({ name, messages_ready: ready }, target, refresh) {
  return {
    title: `Move messages of ${name}`,
    consequence: 'The first messages leave this queue and go to the end of the other one, in order.',
    fields: [
      field('To queue', element('input', { name: 'destination', required: true, autofocus: true, spellcheck: 'false' })),
      field('Messages', element('input', { name: 'count', type: 'number', min: 1, required: true, value: ready || 1 })),
    ],
    action: 'Move',
    async run({ destination, count }) {
      const request = (some) => send('POST', `warren/${target}/move`, { count: some, destination });
      await inBatches(Number(count), 'moved', (some) => request(some).then(({ moved }) => moved));
      refresh();
    },
  };
}

function pause({ name }, run) {
  return {
    title: `Pause ${name}?`,
    consequence: 'Consumers get no more messages until you resume the queue. Publishers continue, so messages will collect.',
    action: 'Pause',
    run,
  };
}

function resume({ name, messages_ready: ready, consumers }, run) {
  return {
    title: `Resume ${name}?`,
    consequence: `${counted(ready, 'message')} will go to ${counted(consumers, 'consumer')}.`,
    action: 'Resume',
    run,
  };
}

function purge({ name, messages_ready: ready, messages_unacknowledged: held, messages_delayed: delayed, messages_dlx: dead }, run) {
  const waiting = delayed + dead;
  const others = waiting ? ` It also deletes up to ${counted(waiting, 'message')} in a retry delay or waiting as dead letters.` : '';
  const rest = held ? ` ${counted(held, 'message')} that consumers hold will stay.` : '';
  return {
    title: `Purge ${name}?`,
    consequence: `This deletes ${counted(ready, 'ready message')} for good.${others}${rest}`,
    action: `Delete ${counted(ready + waiting, 'message')}`,
    isDangerous: true,
    run,
  };
}

function remove({ name, messages, consumers }, bindings, target) {
  const content = `${counted(messages, 'message')} and ${counted(bindings.length, 'binding')}`;
  const rest = consumers ? ` ${counted(consumers, 'consumer')} will be cancelled.` : '';
  return {
    title: `Delete ${name}?`,
    consequence: `This deletes the queue with ${content} for good.${rest}`,
    action: 'Delete the queue',
    isDangerous: true,
    async run() {
      await send('DELETE', target);
      location.hash = '#/queues';
      notify(`${name} is deleted.`);
    },
  };
}
