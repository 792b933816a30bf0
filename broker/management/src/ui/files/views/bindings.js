// Lists and edits the bindings of a queue or an exchange. An `end` is either one, as { kind, vhost, name }.

import { get, path, send } from '../api.js';
import { argumentList, argumentsField, readArguments } from '../arguments.js';
import { ownerTag } from '../declared.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { objectField, textField } from '../fields.js';
import { counted } from '../format.js';
import {
  actions,
  button,
  dangerButton,
  exactText,
  hint,
  link,
  PAGE_SIZE,
  pageQuery,
  pager,
  pairs,
  searchField,
  section,
  table,
  valueText,
} from '../layout.js';

export const END_OF_BINDING =
  'An auto-delete exchange is deleted when its last binding is removed, along with any delayed messages.';

/** Maximum number of bindings to draw as a diagram. */
const DRAWN = 12;

/** Vertical spacing between bindings in the diagram, in pixels. */
const STEP = 44;

const MATCH = ['x-match', 'String', 'For a headers exchange: whether all or any of the other entries must match.'];

export function loadInbound({ kind, vhost, name }, query, signal) {
  const page = pageQuery({ page: query.inbound });
  return get(path('warren', 'bindings', vhost), { destination: name, destination_type: kind, ...page }, signal);
}

export function loadOutbound({ vhost, name }, query, signal) {
  return get(path('warren', 'bindings', vhost), { source: name, ...pageQuery(query) }, signal);
}

/** The bindings that lead to a queue or an exchange. */
export function inboundSection(end, page, ownerOf, place) {
  const add = () =>
    bind(
      `Bind ${end.name} to an exchange`,
      objectField('From exchange', 'source', { kind: 'exchange', vhost: end.vhost }),
      { vhost: end.vhost, destination: end.name, destination_type: end.kind },
    );
  const source = (binding) => link(['exchanges', binding.vhost, binding.source], exactText(binding.source));
  const none = end.kind === 'queue' ? 'Only the default exchange routes to this queue, by its name.' : 'None.';
  return section(
    [`Bindings to this ${end.kind}`, button('Add a binding', add)],
    page.items.length ? bindingTable('From exchange', source, page, ownerOf) : hint(none),
    pager(page, place, 'inbound'),
  );
}

/** The bindings whose source is this exchange. */
export function outboundSection({ vhost, name }, page, ownerOf, place) {
  const add = (kind) => () =>
    bind(`Add a binding from ${name}`, objectField(`To ${kind}`, 'destination', { kind, vhost }), {
      vhost,
      source: name,
      destination_type: kind,
    });
  const controls = [
    (page.total_count > PAGE_SIZE || 'name' in place.query) && searchField(place),
    actions(button('Bind a queue', add('queue')), button('Bind an exchange', add('exchange'))),
  ];
  return section(
    [`${counted(page.total_count, 'binding')} from this exchange`, controls],
    page.items.length > 0 && [
      page.total_count <= DRAWN && diagram(name, page.items),
      bindingTable('To', destination, page, ownerOf),
    ],
    pager(page, place),
  );
}

function destination({ vhost, destination: name, destination_type: kind }) {
  return link([`${kind}s`, vhost, name], element('span', { class: 'vhost' }, `${kind} `), exactText(name));
}

function bindingTable(head, otherEnd, page, ownerOf) {
  return table(
    [head, 'Routing key', 'Arguments', 'Actions'],
    page.items.map((binding) => [
      [otherEnd(binding), ownerTag(ownerOf(binding))],
      element('code', {}, valueText(binding.routing_key)),
      argumentList(binding.arguments),
      dangerButton('Unbind', () => unbind(binding, ownerOf(binding))),
    ]),
  );
}

/** Draws a line from the exchange to each queue or exchange that is bound to it. */
function diagram(name, bindings) {
  const height = bindings.length * STEP;
  const line = (_, index) => {
    const to = STEP * (index + 0.5);
    return element('path', { d: `M0 ${height / 2}C60 ${height / 2} 40 ${to} 100 ${to}` });
  };
  return element(
    'div',
    { class: 'drawing' },
    element('div', { class: 'node' }, exactText(name)),
    element(
      'svg',
      { viewBox: `0 0 100 ${height}`, height, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      bindings.map(line),
    ),
    element(
      'ul',
      {},
      bindings.map((binding) =>
        element(
          'li',
          {},
          element('code', {}, valueText(binding.routing_key)),
          element('div', { class: 'node' }, destination(binding)),
        ),
      ),
    ),
  );
}

function pathOf(binding) {
  const kind = binding.destination_type === 'queue' ? 'q' : 'e';
  return path('bindings', binding.vhost, 'e', binding.source, kind, binding.destination, binding.properties_key);
}

/** Opens the dialog to add a binding. `known` holds the binding's fields that `otherEnd` doesn't ask for. */
function bind(title, otherEnd, known) {
  ask({
    title,
    vhost: known.vhost,
    fields: [
      otherEnd,
      textField('Routing key', 'key', { help: 'For a topic exchange, * matches one word and # any number of words.' }),
      argumentsField('Arguments', [MATCH]),
    ],
    action: 'Bind',
    async run({ key, ...end }, form) {
      await send('POST', `${pathOf({ ...known, ...end })}?strict=true`, {
        routing_key: key,
        arguments: readArguments(form),
      });
      return 'Binding added.';
    },
  });
}

function unbind(binding, owner) {
  ask({
    title: `Unbind ${binding.destination} from ${binding.source}?`,
    vhost: binding.vhost,
    owner,
    consequence: 'New messages will no longer be routed through this binding.',
    sideEffects: [END_OF_BINDING],
    fields: pairs({ 'Routing key': binding.routing_key, Arguments: argumentList(binding.arguments) }),
    action: 'Delete the binding',
    isDangerous: true,
    async run() {
      await send('DELETE', pathOf(binding));
      return 'Binding deleted.';
    },
  });
}
