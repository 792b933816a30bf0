// DOM creation and patching. To prevent XSS, text only ever becomes text nodes and attributes, never HTML.

const SVG = new Set(['svg', 'path', 'line', 'g', 'text', 'circle', 'rect', 'title']);
const HANDLERS = ['onclick', 'oninput', 'onsubmit', 'onchange', 'ontoggle'];

/** Creates an element with attributes, handlers (`onclick`) and children. Null, undefined and false are left out. */
export function element(name, attributes = {}, ...children) {
  const created = SVG.has(name)
    ? document.createElementNS('http://www.w3.org/2000/svg', name)
    : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (HANDLERS.includes(key)) created[key] = value;
    else if (value !== undefined && value !== null && value !== false) {
      created.setAttribute(key, value === true ? '' : value);
    }
  }
  const shown = children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false);
  created.append(...shown);
  return created;
}

/**
 * Patches `old` in place to match `next`, so that focus, selection, scroll position and typed text survive a refresh.
 */
export function update(old, next) {
  if (old.nodeName !== next.nodeName || old.id !== next.id) return old.replaceWith(next);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return undefined;
  }
  // A custom element that draws its own content, such as a chart, updates itself.
  if (old.patch) return old.patch(next);
  // Once edited, a control ignores its `value` attribute, so the property has to be set separately.
  const { value } = next;
  updateAttributes(old, next);
  const [before, after] = [[...old.childNodes], [...next.childNodes]];
  for (const [index, child] of after.entries()) {
    if (before[index]) update(before[index], child);
    else old.append(child);
  }
  for (const child of before.slice(after.length)) child.remove();
  if (old.matches('input:not(:focus), select') && old.value !== value) old.value = value;
  return undefined;
}

function updateAttributes(old, next) {
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const { name } of [...old.attributes]) {
    // The user controls whether these are open, so leave that attribute alone.
    const isUsers = name === 'open' && ['DETAILS', 'DIALOG'].includes(old.nodeName);
    if (!next.hasAttribute(name) && !isUsers) old.removeAttribute(name);
  }
  HANDLERS.forEach((handler) => {
    old[handler] = next[handler];
  });
}
