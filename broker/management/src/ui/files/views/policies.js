// Policies and operator policies.

import { create, get, getUnchanged, path, send } from '../api.js';
import { ALTERNATE_EXCHANGE, argumentList, argumentsField, QUEUE_KEYS, readArguments } from '../arguments.js';
import { findDeadLetterRisk } from '../dead_letter_route.js';
import { loadOwners, ownerTag } from '../declared.js';
import { ask, requireConsent } from '../dialog.js';
import { element } from '../elements.js';
import { nameField, numberField, row, selectField, textField, vhostField } from '../fields.js';
import {
  actions,
  button,
  dangerButton,
  heading,
  hint,
  noneFound,
  pageOf,
  pager,
  qualified,
  searchField,
  table,
  valueText,
} from '../layout.js';

const QUEUE_TARGETS = ['queues', 'classic_queues', 'quorum_queues', 'streams'];

const POLICY = {
  noun: 'policy',
  addLabel: 'Add a policy',
  collection: 'policies',
  field: 'policy',
  needs: 'policymaker',
  targets: [...QUEUE_TARGETS, 'exchanges', 'all'],
  keys: [
    ...QUEUE_KEYS,
    ['consumer-timeout', 'Number', 'How long a consumer has to acknowledge or reject a message, in milliseconds.'],
    ALTERNATE_EXCHANGE,
  ],
};

const OPERATOR_POLICY = {
  noun: 'operator policy',
  addLabel: 'Add an operator policy',
  collection: 'operator-policies',
  field: 'operator_policy',
  needs: 'administrator',
  targets: [...QUEUE_TARGETS, 'all'],
  keys: QUEUE_KEYS.filter(
    ([name, type]) => name === 'max-delivery-rate' || (type === 'Number' && !name.endsWith('-per-key')),
  ),
};

/** How many matching queues or exchanges to check for an existing policy. This is the API's maximum page size. */
const CHECKED_OBJECTS = 500;

const DEAD_LETTERS = 'If a queue loses its dead-letter exchange, pending dead letters are dropped.';

const EFFECT =
  'The policy takes effect immediately. Length limits, expiry and retention settings can delete messages that are already queued.';

export const policies = {
  title: 'Policies',
  async load({ query, vhost }, signal) {
    const [own, ofOperators, ownerOf] = await Promise.all([
      get(path(POLICY.collection, vhost), {}, signal),
      get(path(OPERATOR_POLICY.collection, vhost), {}, signal),
      loadOwners('policy', vhost, signal),
    ]);
    return pageOf(
      [
        ...ofOperators.map((policy) => ({ ...policy, kind: OPERATOR_POLICY })),
        ...own.map((policy) => ({ ...policy, kind: POLICY, owner: ownerOf(policy) })),
      ],
      query,
    );
  },
  render: (page, place) => [
    heading(
      'Policies',
      searchField(place),
      actions(
        [OPERATOR_POLICY, POLICY].map(
          (kind) =>
            place.user.has(kind.needs) &&
            button(kind.addLabel, () => add(kind, place), { class: kind === POLICY && 'primary' }),
        ),
      ),
    ),
    hint(
      'If several policies match a queue or exchange, only the one with the highest priority applies. Operator policies add limits on top.',
    ),
    page.items.length
      ? table(
          ['Policy', 'Pattern', 'Applies to', '#Priority', 'Definition', 'Actions'],
          page.items.map((policy) => policyRow(policy, place)),
        )
      : noneFound('policies', place),
    pager(page, place),
  ],
};

function policyRow(policy, { user }) {
  return [
    [
      element('span', { class: 'name' }, qualified(policy.name, policy.vhost)),
      policy.kind === OPERATOR_POLICY && element('span', { class: 'tag' }, 'operator policy'),
      ownerTag(policy.owner),
    ],
    element('code', {}, valueText(policy.pattern)),
    policy['apply-to'],
    policy.priority,
    argumentList(policy.definition),
    user.has(policy.kind.needs) &&
      actions(
        button('Edit', () => edit(policy)),
        dangerButton('Delete', () => remove(policy)),
      ),
  ];
}

function ruleFields(kind, { pattern = '', priority = 0, definition = {}, 'apply-to': target = 'queues' } = {}) {
  return [
    textField('Pattern', 'pattern', {
      value: pattern,
      required: pattern !== '',
      help: 'A regular expression. ^orders$ matches that exact name, while orders matches any name containing it.',
    }),
    row(
      selectField('Applies to', 'target', [...new Set([...kind.targets, target])], { value: target }),
      numberField('Priority', 'priority', { value: priority, min: undefined, required: true }),
    ),
    argumentsField('Definition', kind.keys, definition),
  ];
}

function readRule({ pattern, target, priority }, form) {
  return { pattern, 'apply-to': target, priority: Number(priority), definition: readArguments(form) };
}

/** Asks for confirmation if saving the policy could lose messages in a non-obvious way. */
async function checkRisks(policy, form) {
  const found = await Promise.all([
    findDisplaced(policy),
    findDeadLetterRisk({ vhost: policy.vhost, policy: readArguments(form) }),
  ]);
  const risks = found.filter(Boolean);
  if (risks.length) requireConsent(form, risks.join(' '));
}

/** Returns a warning if the policy would override others, dropping settings such as a dead-letter exchange. */
async function findDisplaced({ kind, vhost, name, pattern, target, priority }) {
  const all = await get(path(kind.collection, vhost));
  const weaker = all.filter((other) => other.name !== name && other.priority <= Number(priority));
  if (!weaker.length) return null;
  const query = { name: pattern, use_regex: true, page: 1, page_size: CHECKED_OBJECTS, columns: kind.field };
  const pages = [];
  if (target !== 'exchanges') pages.push(await get('warren/queues', { vhost, ...query }));
  if (target === 'exchanges' || target === 'all') pages.push(await get(path('exchanges', vhost), query));
  // Objects on later pages could be using any of these policies.
  const mayApply = (policy) =>
    pages.some((page) => page.page_count > 1 || page.items.some((object) => object[kind.field] === policy));
  const displaced = weaker.map((other) => other.name).filter(mayApply);
  if (!displaced.length) return null;
  return `Only one ${kind.noun} applies at a time, so matching queues or exchanges may lose all settings from ${displaced.join(', ')}. ${DEAD_LETTERS}`;
}

function add(kind, place) {
  ask({
    title: kind.addLabel,
    consequence: EFFECT,
    fields: [row(nameField(), vhostField(place)), ruleFields(kind)],
    action: 'Add',
    async run({ vhost, name, ...rule }, form) {
      await checkRisks({ kind, vhost, name, ...rule }, form);
      await create(path(kind.collection, vhost, name), readRule(rule, form));
      return `Added ${kind.noun} ${name} to ${vhost}.`;
    },
  });
}

function edit(policy) {
  const { kind, vhost, name, owner } = policy;
  ask({
    title: `Edit the ${kind.noun} ${name}`,
    vhost,
    owner,
    consequence: `${EFFECT} ${DEAD_LETTERS}`,
    fields: ruleFields(kind, policy),
    action: 'Save',
    async run(rule, form) {
      const target = path(kind.collection, vhost, name);
      await getUnchanged(target, policy, ['pattern', 'apply-to', 'priority', 'definition']);
      await checkRisks({ kind, vhost, name, ...rule }, form);
      await send('PUT', target, readRule(rule, form));
      return `Saved ${name}.`;
    },
  });
}

function remove({ kind, vhost, name, owner }) {
  ask({
    title: `Delete the ${kind.noun} ${name}?`,
    vhost,
    owner,
    consequence: `Matching queues and exchanges lose these settings. The next matching policy takes effect immediately, and its limits can delete messages. ${DEAD_LETTERS}`,
    action: `Delete the ${kind.noun}`,
    isDangerous: true,
    run: () => send('DELETE', path(kind.collection, vhost, name)).then(() => `Deleted ${name}.`),
  });
}
