// Queues that collect dead letters, and the way back for their messages.

import { send } from './api.js';
import { notify, notifyBefore } from './dialog.js';
import { element } from './elements.js';
import { counted } from './format.js';
import { pager, searchField } from './layout.js';
import { inBatches } from './messages.js';
import { loadQueues, queueTable } from './queues.js';

const NONE = 'No queue collects dead letters. Set a dead-letter exchange on a queue to keep its rejected messages.';

export const deadLetters = {
  title: 'Dead letters',
  load: ({ query }, signal) => loadQueues({ dead_letters: true, page_size: 50, ...query }, signal),
  render: (page, { query, go }) => [
    element('div', { class: 'bar' }, element('h1', {}, 'Dead letters'), searchField(query, go)),
    page.items.length
      ? queueTable(page.items)
      : element('p', { class: 'empty' }, NONE),
    pager(page, query, go),
  ],
};

/** Buttons that move the first or all messages of a queue back to where they came from. */
export function replayButtons({ name, messages_ready: ready }, target, refresh) {
  const replay = (count) => () => notifyBefore(
    `${counted(count, 'message')} of ${name} will return to where ${count === 1 ? 'it' : 'they'} came from.`,
    () => replayMessages(target, count).then(refresh),
  );
  return [
    element('button', { type: 'button', disabled: ready === 0, onclick: replay(1) }, 'Replay first'),
    element('button', { type: 'button', class: 'primary', disabled: ready === 0, onclick: replay(ready) }, 'Replay all'),
  ];
}

async function replayMessages(target, count) {
  const replay = (some) => send('POST', `warren/${target}/replay`, { count: some }).then(({ replayed }) => replayed);
  await inBatches(count, 'replayed', replay).catch((error) => notify(error.message));
}
