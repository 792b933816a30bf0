// Parts that several views have: figures, tables, pairs, filters and pages.

import { element } from './elements.js';
import { count, counted } from './format.js';

/** Time after the last key until a filter applies, in milliseconds. */
const TYPING = 500;

/** A part of a view with a heading. */
export function section(title, ...content) {
  return element('section', {}, element('h2', {}, title), content);
}

/** Figures with labels. Each item is a label, a figure and perhaps a unit. */
export function tiles(items) {
  return element('dl', { class: 'tiles' }, items.filter(Boolean).map(([label, figure, unit]) => element('div', {},
    element('dt', {}, label),
    element('dd', {}, figure, unit && element('small', {}, unit)),
  )));
}

/** Names and values. Empty values are left out. */
export function pairs(values) {
  const given = Object.entries(values).filter(([, value]) => value !== null && value !== undefined && value !== '');
  return element('dl', { class: 'pairs' }, given.map(([name, value]) => element('div', {},
    element('dt', {}, name),
    element('dd', {}, element('bdi', {}, typeof value === 'object' ? JSON.stringify(value) : String(value))),
  )));
}

/** A table. `heads`: labels; those of numbers begin with `#`. `rows`: lists of cells. */
export function table(heads, rows) {
  const kinds = heads.map((head) => (head.startsWith('#') ? 'number' : undefined));
  const cell = (name, attributes) => (content, column) => element(name, { class: kinds[column], ...attributes }, content);
  return element('div', { class: 'scroll' }, element('table', {},
    element('thead', {}, element('tr', {}, heads.map((head) => head.replace('#', '')).map(cell('th', { scope: 'col' })))),
    element('tbody', {}, rows.map((cells) => element('tr', {}, cells.map(cell('td'))))),
  ));
}

/** A field that filters the list while the user types. The key `/` moves the focus there. */
export function searchField(query, go) {
  return element('input', {
    type: 'search',
    id: 'search',
    placeholder: 'Filter by name',
    'aria-label': 'Filter by name',
    value: query.name ?? '',
    oninput: ({ target }) => go({ ...query, name: target.value, page: '' }, TYPING),
  });
}

/** Buttons for the previous and the next page of a list. */
export function pager({ page, page_count: pages, filtered_count: total }, query, go) {
  if (pages < 2) return null;
  const button = (label, number) => element('button', {
    type: 'button', disabled: number < 1 || number > pages, onclick: () => go({ ...query, page: number }),
  }, label);
  return element('nav', { class: 'pager', 'aria-label': 'Pages' },
    button('Previous', page - 1),
    element('span', {}, `Page ${count(page)} of ${count(pages)} (${counted(total, 'item')})`),
    button('Next', page + 1),
  );
}
