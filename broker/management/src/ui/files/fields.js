// Labelled form controls. The `help` option adds a description, and all other options become attributes.

import { get, path } from './api.js';
import { element } from './elements.js';

/** Attributes that stop the browser from autocorrecting names and patterns. */
export const VERBATIM = { autocapitalize: 'none', autocomplete: 'off', spellcheck: 'false' };

/** Maximum number of autocomplete suggestions. */
const SUGGESTIONS = 20;

/** @type {Record<string, any>} */
const NO_OPTIONS = {};

function field(label, control, help) {
  return element('label', {}, label, control, help && element('small', {}, help));
}

export function textField(label, name, { help, ...attributes } = NO_OPTIONS) {
  return field(label, element('input', { name, ...VERBATIM, ...attributes }), help);
}

export function nameField() {
  return textField('Name', 'name', { required: true, autofocus: true });
}

export function numberField(label, name, attributes = {}) {
  return textField(label, name, { type: 'number', min: 0, ...attributes });
}

export function textArea(label, name, { help, value, ...attributes } = NO_OPTIONS) {
  return field(label, element('textarea', { name, rows: 5, ...VERBATIM, ...attributes }, value), help);
}

/** A checkbox. The form data includes `name` only if it is checked. */
export function checkbox(label, name, { help, ...attributes } = NO_OPTIONS) {
  return element(
    'label',
    { class: 'check' },
    element('input', { name, type: 'checkbox', ...attributes }),
    label,
    help && element('small', {}, help),
  );
}

export function selectField(label, name, choices, { help, value, ...attributes } = NO_OPTIONS) {
  return field(label, element('select', { name, ...attributes }, options(choices, value)), help);
}

/** Renders `<option>` elements. Each choice is a value or a [value, label] pair. */
export function options(choices, selected) {
  return choices.map((choice) => {
    const [value, label] = Array.isArray(choice) ? choice : [choice, choice];
    return element('option', { value, selected: value === selected }, label);
  });
}

/** Selects the virtual host for a new object. If there are several and none is selected, the user must choose. */
export function vhostField({ vhost, vhosts }) {
  const names = vhosts.map(({ name }) => name);
  const choices = names.length === 1 ? names : [['', 'Choose…'], ...names];
  return selectField('Virtual host', 'vhost', choices, { value: vhost, required: true });
}

/**
 * An autocompleting field for an existing object's name.
 *
 * @param {string} label
 * @param {string} name
 * @param {{ kind: string, vhost?: string }} scope `kind` is `queue`, `exchange` or `user` (no `vhost`).
 */
export function objectField(label, name, { kind, vhost }) {
  const list = element('datalist', { id: `${name}-suggestions` });
  const suggest = async (typed) => {
    const target = kind === 'queue' ? 'warren/queues' : path(`${kind}s`, vhost);
    const query = { vhost, name: typed, sort: 'name', page: 1, page_size: SUGGESTIONS, columns: 'name' };
    // Suggestions are optional, so ignore errors.
    const { items } = await get(target, query).catch(() => ({ items: [] }));
    list.replaceChildren(...options(items.map((item) => item.name).filter(Boolean)));
  };
  let timer;
  const oninput = ({ target }) => {
    clearTimeout(timer);
    timer = setTimeout(suggest, 300, target.value);
  };
  suggest('');
  return [textField(label, name, { list: list.id, required: true, autofocus: true, oninput }), list];
}

/** Lays out fields side by side. */
export function row(...fields) {
  return element('div', { class: 'row' }, fields);
}

/** A collapsed group for rarely used fields. */
export function folded(summary, ...fields) {
  return element('details', {}, element('summary', {}, summary), element('div', { class: 'row' }, fields));
}

/** Drops the entries whose value is an empty string. */
export function filled(values) {
  return Object.fromEntries(Object.entries(values).filter(([, value]) => value !== ''));
}

/** Splits a comma-separated list. */
export function splitList(text) {
  return text
    .split(',')
    .map((item) => item.trim())
    .filter(Boolean);
}
