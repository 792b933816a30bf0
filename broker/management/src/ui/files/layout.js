// Components shared between views: headings, links, tables, key-value lists, filters and pagination.

import { ApiError, path } from './api.js';
import { element, update } from './elements.js';
import { count, counted } from './format.js';

/** Debounce delay for filters, in milliseconds. */
const TYPING = 300;

export const PAGE_SIZE = 50;

/** Characters that are invisible, look like a space or reorder the text, except the space, the tab and the line feed. */
const INVISIBLE = /((?![ \t\n])[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}])/u;

/** Replaces the page content. */
export function show(content) {
  update(document.getElementById('page'), element('div', { id: 'page' }, content));
}

export function icon(size) {
  return element('img', { src: new URL('icon.svg', import.meta.url), alt: '', width: size, height: size });
}

export function button(label, onclick, attributes = {}) {
  return element('button', { type: 'button', onclick, ...attributes }, label);
}

/** A button for an action that deletes something. */
export function dangerButton(label, onclick) {
  return button(label, onclick, { class: 'destructive' });
}

export function actions(...buttons) {
  return element('div', { class: 'actions' }, buttons);
}

/**
 * The actions in a view's heading: buttons for the `common` ones, and a menu for the `rare` and dangerous ones. Use at
 * most one per view.
 */
export function actionBar(common, rare) {
  const items = rare.flat().filter(Boolean);
  for (const item of items) {
    const run = item.onclick;
    item.onclick = ({ currentTarget }) => {
      // Closing the menu first moves the focus to its button, which is where a dialog then returns it.
      currentTarget.closest('[popover]').hidePopover();
      run();
    };
  }
  // The common actions have their own parent, so that an open menu stays in place when a refresh adds one.
  return actions(
    actions(common),
    items.length > 0 && [
      button('More', null, { class: 'more', popovertarget: 'menu' }),
      element('div', { id: 'menu', popover: true, role: 'group', 'aria-label': 'More actions' }, items),
    ],
  );
}

/** The heading of a view with its controls. */
export function heading(title, ...controls) {
  return element('div', { class: 'bar' }, element('h1', {}, title), controls);
}

/** A titled section of a view. `title` is a string, or an array of a string followed by controls. */
export function section(title, ...content) {
  const [text, ...controls] = [title].flat();
  return element('section', {}, element('div', { class: 'bar' }, element('h2', {}, text), controls), content);
}

export function hint(...content) {
  return element('p', { class: 'hint' }, content);
}

export function empty(text) {
  return element('p', { class: 'empty' }, text);
}

/**
 * Placeholder for an empty list. It mentions active filters, so that nobody concludes the broker has no such objects.
 *
 * @param {string} plural
 * @param {{ query: Record<string, string>, vhost?: string }} place
 */
export function noneFound(plural, { query, vhost }, advice = '') {
  const where = vhost === undefined ? '' : ` in the virtual host ${vhost}`;
  if (query.name || query.type) return empty(`No ${plural}${where} match the filter.`);
  return empty(`No ${plural} to show${where}. ${advice}`);
}

/** Renders client-supplied text, showing each invisible character as a code such as U+000D. */
export function exactText(text) {
  return element(
    'bdi',
    {},
    text.split(INVISIBLE).map((part, index) => {
      if (index % 2 === 0) return part;
      return element(
        'span',
        { class: 'escape' },
        `U+${part.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')}`,
      );
    }),
  );
}

/** The name of an object with its virtual host. */
export function qualified(name, vhost) {
  return [exactText(name), vhost !== undefined && element('span', { class: 'vhost' }, ' in ', exactText(vhost))];
}

export function link(segments, ...content) {
  return element('a', { class: 'name', href: `#/${path(...segments)}` }, content);
}

/** Navigates to the view with these path segments. */
export function open(...segments) {
  location.hash = `#/${path(...segments)}`;
}

/** A link to a queue or an exchange. Includes the virtual host unless it is the default one. */
export function objectLink(kind, { vhost, name }) {
  return link(
    [`${kind}s`, vhost, name || 'amq.default'],
    qualified(name || 'Default exchange', vhost === '/' ? undefined : vhost),
  );
}

/** A severity icon, distinguished by both shape and colour. */
export function marker(severity) {
  return element('span', { class: `marker ${severity}`, role: 'img', 'aria-label': severity, title: severity });
}

export function marked(severity, ...content) {
  return element('div', { class: 'diagnosed' }, marker(severity), element('div', {}, content));
}

/**
 * A status box with an explanation and a suggested fix.
 *
 * @param {{ severity: string, explanation: any, remedy?: any }} status
 */
export function diagnosis({ severity, explanation, remedy }) {
  return element(
    'div',
    { class: `diagnosis ${severity}` },
    marker(severity),
    element('p', {}, explanation, element('small', {}, remedy)),
  );
}

/** A row of statistics. Each item is [label, value, optional unit]. */
export function tiles(items) {
  return element(
    'dl',
    { class: 'tiles' },
    items
      .filter(Boolean)
      .map(([label, figure, unit]) =>
        element('div', {}, element('dt', {}, label), element('dd', {}, figure, unit && element('small', {}, unit))),
      ),
  );
}

/** A key-value list of strings, numbers, booleans or elements. Null and undefined values are skipped. */
export function pairs(values) {
  const given = Object.entries(values).filter(([, value]) => value !== null && value !== undefined);
  return element(
    'dl',
    { class: 'pairs' },
    given.map(([name, value]) => element('div', {}, element('dt', {}, name), element('dd', {}, valueText(value)))),
  );
}

export function valueText(value) {
  if (value instanceof Node) return value;
  if (typeof value === 'boolean') return value ? 'yes' : 'no';
  return value === '' ? element('i', { class: 'hint' }, 'empty') : exactText(String(value));
}

/** A table whose rows become cards on a phone. Prefix a label in `heads` with `#` to mark a numeric column. */
export function table(heads, rows) {
  const columns = heads.map((head) => {
    if (head.startsWith('#')) return { label: head.slice(1), kind: 'number' };
    return { label: head, kind: head === 'Actions' && 'controls' };
  });
  const headCell = ({ label, kind }) => element('th', { scope: 'col', class: kind }, label);
  const cell = (content, index) =>
    element('td', { class: columns[index].kind, 'data-label': columns[index].label }, element('div', {}, content));
  return element(
    'table',
    { class: 'list' },
    element('thead', {}, element('tr', {}, columns.map(headCell))),
    element(
      'tbody',
      {},
      rows.map((cells) => element('tr', {}, cells.map(cell))),
    ),
  );
}

/** A search box that filters the list as the user types. Pressing `/` focuses it. */
export function searchField({ query, go }) {
  const field = element('input', {
    type: 'search',
    id: 'search',
    placeholder: 'Filter by name',
    'aria-label': 'Filter by name',
    value: query.name ?? '',
    oninput: ({ target }) => go({ name: target.value, page: '' }, TYPING),
  });
  const toggle = button('Regex', () => go({ regex: query.regex ? '' : 'true', page: '' }), {
    'aria-pressed': String(Boolean(query.regex)),
  });
  return element('div', { class: 'search' }, field, toggle);
}

/** Converts a view's `query` to the API's pagination and filter parameters. */
export function pageQuery({ name = '', regex = '', page = 1 }) {
  return { name, use_regex: regex, page, page_size: PAGE_SIZE };
}

/** Filters and paginates a list client-side, in the API's page format. `nameOf` returns the text to filter on. */
export function pageOf(all, query, nameOf = (item) => item.name) {
  const matches = nameFilter(query);
  const found = all.filter((item) => matches(nameOf(item)));
  const pages = Math.ceil(found.length / PAGE_SIZE);
  const page = Math.max(1, Math.min(pages, Number(query.page) || 1));
  return {
    items: found.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE),
    page,
    page_count: pages,
    filtered_count: found.length,
  };
}

function nameFilter({ name = '', regex }) {
  if (!regex) return (text) => text.toLowerCase().includes(name.toLowerCase());
  try {
    const pattern = new RegExp(name);
    return (text) => pattern.test(text);
  } catch (error) {
    throw new ApiError(400, 'bad_request', `${error.message}.`);
  }
}

/** Previous and Next buttons for a list. A second list in the same view needs its own query `parameter`. */
export function pager({ page, page_count: pages, filtered_count: total }, { go }, parameter = 'page') {
  if (pages < 2) return null;
  const step = (label, number) =>
    button(label, () => go({ [parameter]: number }), { disabled: number < 1 || number > pages });
  return element(
    'div',
    { class: 'pager', role: 'group', 'aria-label': 'Pages' },
    step('Previous', page - 1),
    element('span', {}, `Page ${count(page)} of ${count(pages)} (${counted(total, 'item')})`),
    step('Next', page + 1),
  );
}

/** Downloads text or bytes as a file. */
export function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  element('a', { href, download: name }).click();
  // Revoke the URL later, because some browsers only read it after prompting the user.
  setTimeout(() => URL.revokeObjectURL(href), 60000);
}
