// The message workbench on the queue page: a searchable table of messages, with actions for the selected ones.
//
// `loadMessages` returns the same `MessageList` on every refresh of the view, and `messageSection` renders it. When the
// list changes between two refreshes, it redraws only its own section.

import { get, storageKey } from '../api.js';
import { element, update } from '../elements.js';
import { VERBATIM } from '../fields.js';
import { bytes, count, counted, time, timeOfDay } from '../format.js';
import { actions, button, hint, valueText } from '../layout.js';
import { messageDetails, preview, reasonLabel } from './message.js';
import { discardSelected, moveSelected, replaySelected } from './message_actions.js';
import { MessageList, PAGE } from './message_list.js';

/** Storage key for the selected and open messages, which survive the reload that follows a failover. */
const SAVED_KEY = storageKey('messages');

/** The number of source queues offered as filters until the user asks for all of them. */
const SOURCES = 6;

const SHORT_TIME = new Intl.DateTimeFormat(undefined, {
  month: 'short',
  day: 'numeric',
  hour: '2-digit',
  minute: '2-digit',
  second: '2-digit',
  hourCycle: 'h23',
});

/**
 * @typedef {object} Workbench
 * @property {MessageList} list
 * @property {any} queue The queue's details as of the last refresh.
 * @property {(query: object) => void} go Updates the page's address.
 * @property {string} typed The text in the search box, which may not have been submitted yet.
 * @property {boolean} isExact Whether to show JSON payloads as they were published.
 * @property {boolean} showsAllSources
 */

/** @type {Workbench | null} The workbench of the queue on screen. */
let current = null;

addEventListener('hashchange', () => {
  current?.list.stop();
  current = null;
});

// An action such as a purge or a replay has changed the queue.
document.addEventListener('changed', () => {
  if (current?.list.readAt) current.list.read();
});

addEventListener('pagehide', () => {
  if (!current) return;
  const { target, selected, opened } = current.list;
  try {
    sessionStorage.setItem(SAVED_KEY, JSON.stringify({ target, selected: [...selected], opened: [...opened] }));
  } catch {
    // The selection exceeds the storage quota. The filter is in the address, so "Select all" brings it back.
  }
});

/**
 * Returns the queue's workbench. It starts reading right away in a dead-letter queue, or if the address has a filter.
 *
 * @returns {Promise<Workbench>}
 */
export async function loadMessages(queue, { query, go }, signal) {
  if (current && current.list.target === queue.target) {
    const { list } = current;
    const hasFirstMessages = !current.queue.messages_ready && queue.messages_ready > 0;
    current.queue = queue;
    if (hasFirstMessages && list.readAt && !list.isFiltered && !list.page?.messages.length) list.read();
    return current;
  }
  const isDeadLetterQueue = await keepsDeadLetters(queue, signal);
  signal.throwIfAborted();
  const filter = { text: query.search ?? '', reason: query.reason ?? '', source: query.source ?? '' };
  const list = new MessageList(queue.target, filter, isDeadLetterQueue, redraw);
  current = { list, queue, go, typed: filter.text, isExact: false, showsAllSources: false };
  const saved = JSON.parse(sessionStorage.getItem(SAVED_KEY) ?? 'null');
  sessionStorage.removeItem(SAVED_KEY);
  if (saved?.target === queue.target) {
    list.selected = new Set(saved.selected);
    list.opened = new Set(saved.opened);
  }
  if (!queue.exclusive && (isDeadLetterQueue || list.isFiltered || list.selected.size || list.opened.size)) list.read();
  return current;
}

/** Retry queues and the work queues behind them receive dead letters too, but they pass them on. */
async function keepsDeadLetters(queue, signal) {
  if (queue.diagnosis?.condition === 'dead_letters') return true;
  const passesOn =
    'x-dead-letter-exchange' in queue.arguments || 'dead-letter-exchange' in queue.effective_policy_definition;
  if (passesOn || queue.exclusive) return false;
  const { vhost, name } = queue;
  const query = { dead_letters: true, vhost, name, sort: 'name', columns: 'name', page: 1 };
  const { items } = await get('warren/queues', query, signal);
  return items.some((item) => item.name === name);
}

function redraw() {
  const section = document.getElementById('messages');
  if (!current || !section) return;
  const focused = document.activeElement?.id;
  update(section, messageSection(current));
  // Once clicked, a checkbox ignores its `checked` attribute.
  for (const box of section.querySelectorAll('input')) box.checked = box.defaultChecked;
  // A filter button is replaced if the ones before it disappear.
  if (focused && document.activeElement === document.body) document.getElementById(focused)?.focus();
}

/**
 * Renders a workbench. Each part keeps its position even while it is empty, because `update` matches elements by
 * position and would otherwise drop the focus.
 *
 * @param {Workbench} bench
 */
export function messageSection(bench) {
  const { list, queue } = bench;
  const messages = list.page?.messages ?? [];
  const held = queue.messages_unacknowledged;
  const parts = [
    element(
      'div',
      { class: 'bar' },
      element('h2', {}, 'Messages'),
      searchForm(bench),
      button(list.readAt ? 'Refresh' : 'Read messages', () => list.read()),
    ),
    deathFilters(bench),
    statusLine(list),
    list.error && element('p', { class: 'failure', role: 'alert' }, list.error),
    messages.length > 0 && element('div', { class: 'messages' }, selectionBar(bench), messageTable(bench, messages)),
    pager(bench),
    list.page?.gone && hint(`${counted(list.page.gone, 'message')} on this page left the queue after the search.`),
    list.page && held > 0 && hint(`Consumers are holding ${counted(held, 'unacknowledged message')}, not shown here.`),
  ];
  return element(
    'section',
    { id: 'messages' },
    parts.map((part) => element('div', { hidden: !part }, part || null)),
  );
}

/**
 * @param {Workbench} bench
 * @param {Partial<import('./message_list.js').Filter>} changes
 */
function applyFilter({ list, go }, changes) {
  list.setFilter(changes);
  const { text, reason, source } = list.filter;
  go({ search: text, reason, source });
}

/**
 * A search can read the whole queue, so it waits for Enter instead of running on every key.
 *
 * @param {Workbench} bench
 */
function searchForm(bench) {
  const onsubmit = (event) => {
    event.preventDefault();
    applyFilter(bench, { text: bench.typed.trim() });
  };
  const oninput = ({ target }) => {
    bench.typed = target.value;
    if (!bench.typed && bench.list.filter.text) applyFilter(bench, { text: '' });
  };
  return element(
    'form',
    { class: 'search', role: 'search', onsubmit },
    element('input', {
      type: 'search',
      id: 'search',
      placeholder: 'Search payloads and headers',
      'aria-label': 'Search payloads and headers',
      value: bench.typed,
      oninput,
      ...VERBATIM,
    }),
    element('button', {}, 'Search'),
  );
}

/**
 * The matching dead letters, counted by reason and by source queue. Each count toggles a filter.
 *
 * @param {Workbench} bench
 */
function deathFilters(bench) {
  const reasons = filterButtons(bench, 'reason', reasonTag);
  const sources = filterButtons(bench, 'source', valueText);
  if (!reasons.length && !sources.length) return null;
  const shown = bench.showsAllSources ? sources : sources.slice(0, SOURCES);
  const toggleSources = () => {
    bench.showsAllSources = !bench.showsAllSources;
    redraw();
  };
  const toggle = button(
    bench.showsAllSources ? 'Show fewer' : `${count(sources.length - SOURCES)} more`,
    toggleSources,
    {
      id: 'all-sources',
      class: 'quiet',
    },
  );
  const group = (label, ...buttons) =>
    element('div', { role: 'group', 'aria-label': label }, element('span', { class: 'hint' }, label), buttons);
  return element(
    'div',
    { class: 'filters' },
    reasons.length > 0 && group('Reason', reasons),
    sources.length > 0 && group('Source queue', shown, sources.length > SOURCES && toggle),
  );
}

/**
 * @param {Workbench} bench
 * @param {'reason' | 'source'} key
 */
function filterButtons(bench, key, label) {
  const active = bench.list.filter[key];
  // The active filter needs its button even if nothing matches, or there would be no way to remove it.
  const counts = new Map(active ? [[active, 0]] : []);
  for (const group of bench.list.matches?.groups ?? []) {
    counts.set(group[key], (counts.get(group[key]) ?? 0) + group.count);
  }
  return [...counts]
    .sort(([, one], [, other]) => other - one)
    .map(([value, total]) =>
      button(
        [label(value), ' ', element('b', {}, count(total))],
        () => applyFilter(bench, { [key]: value === active ? '' : value }),
        { id: `${key}/${encodeURIComponent(value)}`, 'aria-pressed': String(value === active) },
      ),
    );
}

function reasonTag(reason) {
  return element('span', { class: 'reason', 'data-reason': reason }, reasonLabel(reason));
}

/** @param {MessageList} list */
function statusLine(list) {
  const { matches } = list;
  return element(
    'div',
    { class: 'search-status' },
    element('p', { class: 'hint', role: 'status' }, statusText(list)),
    list.isSearching && [
      element('progress', { 'aria-label': 'Search progress', max: matches?.total || 1, value: matches?.scanned }),
      button('Cancel search', () => list.cancelSearch()),
    ],
  );
}

/** @param {MessageList} list */
function statusText({ matches, page, readAt, error, isSearching, isFiltered }) {
  if (!readAt) return 'Reading or searching messages here does not take them from consumers or change their order.';
  const asOf = `as of ${timeOfDay(readAt)}`;
  if (!matches) {
    if (!page) return error ? '' : 'Reading messages…';
    return page.messages.length ? `Ready messages ${asOf}, in queue order.` : `No messages were ready ${asOf}.`;
  }
  const { ids, scanned, total, isComplete } = matches;
  const found = ids.length === 1 ? '1 match' : `${count(ids.length)} matches`;
  if (!isComplete) {
    const progress = `${count(scanned)} of ${counted(total, 'message')}`;
    const state = isSearching ? `Searched ${progress}` : `The search stopped after ${progress}`;
    return isFiltered ? `${state}: ${found} so far.` : `${state}.`;
  }
  if (isFiltered) return `${found} in ${counted(scanned, 'message')}, ${asOf}.`;
  return ids.length ? `${counted(ids.length, 'message')} ${asOf}, in queue order.` : `No messages were ready ${asOf}.`;
}

/** Messages can't be taken out of a stream or a delayed exchange's queue. */
function isSelectable(queue) {
  return queue.type !== 'stream' && !queue.delayed_exchange;
}

/** @param {MessageList} list */
function hasDeadLetters({ matches, page }) {
  return Boolean(matches?.groups.length || page?.messages.some(({ death }) => death));
}

/** Adds `ids` to a set or removes them, and shows the result. */
function setAll(set, ids, isMember) {
  for (const id of ids) {
    if (isMember) set.add(id);
    else set.delete(id);
  }
  redraw();
}

/** @param {Workbench} bench */
function selectionBar({ list, queue }) {
  if (!isSelectable(queue)) return null;
  const { matches } = list;
  const selected = list.selection.length;
  const action = (label, open, kind) =>
    button(label, () => open(queue, list), { class: kind, disabled: !selected, 'aria-label': `${label} selected` });
  let selectAll = null;
  if (matches && selected < matches.ids.length) {
    const label = `Select all ${count(matches.ids.length)}${matches.isComplete ? '' : ' found so far'}`;
    selectAll = button(label, () => setAll(list.selected, matches.ids, true), { class: 'link' });
  }
  return element(
    'div',
    { class: selected ? 'selection active' : 'selection' },
    element(
      'div',
      {},
      element('span', { role: 'status' }, selected ? `${count(selected)} selected` : 'None selected'),
      selectAll,
      selected > 0 && button('Clear', () => setAll(list.selected, [...list.selected], false), { class: 'link' }),
    ),
    actions(
      hasDeadLetters(list) && action('Replay', replaySelected, selected > 0 && 'primary'),
      action('Move', moveSelected, false),
      action('Discard', discardSelected, 'destructive'),
    ),
  );
}

/** The columns before the payload, as [label, class, function that renders a message's cell]. */
const DEATH_COLUMNS = [
  ['Time', 'time', ({ death }) => death && deathTime(death)],
  ['Reason', 'why', ({ death }) => death && reasonTag(death.reason)],
  ['Source queue', 'source', ({ death }) => death && clamped(death.source)],
  ['Attempts', 'number attempts', ({ death }) => death && count(death.attempts)],
];
const FAILURE_COLUMN = ['Last failure', 'cause', ({ death }) => death?.failure && valueText(death.failure)];
const PLAIN_COLUMNS = [
  ['Routing key', 'source', (message) => clamped(message.routing_key)],
  ['Size', 'number size', (message) => bytes(message.payload_bytes)],
];

function clamped(name) {
  return element('span', { class: 'clamped', title: name }, valueText(name));
}

function deathTime(death) {
  const date = new Date(Number(death.time) * 1000);
  // A publisher can put any number into x-death.
  if (Number.isNaN(date.getTime())) return String(death.time);
  return element('time', { datetime: date.toISOString(), title: time(date.getTime()) }, SHORT_TIME.format(date));
}

/** @param {Workbench} bench */
function messageTable(bench, messages) {
  let columns = hasDeadLetters(bench.list) ? DEATH_COLUMNS : PLAIN_COLUMNS;
  if (messages.some(({ death }) => death?.failure)) columns = [...columns, FAILURE_COLUMN];
  const ids = messages.map(({ id }) => id);
  return element(
    'table',
    { 'aria-label': 'Messages' },
    element(
      'thead',
      {},
      element(
        'tr',
        {},
        selectionCell(bench, ids, 'Select this page'),
        columns.map(([label, kind]) => element('th', { scope: 'col', class: kind }, label)),
        element('th', { scope: 'col' }, 'Payload'),
      ),
    ),
    messages.map((message, index) => messageRows(bench, message, index, columns)),
  );
}

/** @param {Workbench} bench */
function selectionCell({ list, queue }, ids, label) {
  if (!isSelectable(queue)) return null;
  const checked = ids.every((id) => list.selected.has(id));
  const onchange = () => setAll(list.selected, ids, !checked);
  const box = element('input', { type: 'checkbox', 'aria-label': label, checked, onchange });
  return element('td', { class: 'select' }, element('label', {}, box));
}

/**
 * A message's row, followed by its details if it is open.
 *
 * @param {Workbench} bench
 */
function messageRows(bench, message, index, columns) {
  const { list, queue } = bench;
  const { id } = message;
  const isOpen = list.opened.has(id);
  // The whole row is clickable. For the keyboard, the preview is a button whose click bubbles up to here.
  const onclick = ({ target }) => {
    if (!target.closest('.select')) setAll(list.opened, [id], !isOpen);
  };
  const toggle = () => {
    bench.isExact = !bench.isExact;
    redraw();
  };
  return element(
    'tbody',
    { id: `message/${id}`, class: list.selected.has(id) && 'selected' },
    element(
      'tr',
      { class: 'summary', onclick },
      selectionCell(bench, [id], `Select message ${count((list.page?.skip ?? 0) + index + 1)}`),
      columns.map(([label, kind, cell]) => element('td', { class: kind, 'data-label': label }, cell(message))),
      element(
        'td',
        { class: 'opener' },
        element(
          'button',
          { type: 'button', class: 'preview', 'aria-expanded': String(isOpen) },
          preview(message, list.filter.text),
        ),
      ),
    ),
    isOpen &&
      element(
        'tr',
        {},
        element(
          'td',
          { colspan: columns.length + (isSelectable(queue) ? 2 : 1) },
          messageDetails(message, queue, { isExact: bench.isExact, toggle }),
        ),
      ),
  );
}

/** @param {Workbench} bench */
function pager({ list, queue }) {
  if (!list.page) return null;
  const { skip, messages, gone } = list.page;
  const end = skip + messages.length + gone;
  const total = list.matches ? list.matches.ids.length : Math.max(end, queue.messages_ready);
  if (end === 0 || (skip === 0 && end >= total)) return null;
  return element(
    'div',
    { class: 'pager', role: 'group', 'aria-label': 'Pages of messages' },
    button('Previous', () => list.showPage(Math.max(0, skip - PAGE)), { disabled: skip === 0 }),
    element('span', {}, `${count(skip + 1)}–${count(end)} of ${count(total)}`),
    button('Next', () => list.showPage(end), { disabled: end >= total }),
  );
}
