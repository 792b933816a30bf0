// The export and import of definitions. Files pass through the UI unchanged.

import { get, path, request, send } from '../api.js';
import { ask, requireConsent } from '../dialog.js';
import { selectField, textField } from '../fields.js';
import { actions, button, download, heading, hint, section } from '../layout.js';

/** The lists of a file. */
const GLOBAL_LISTS = ['vhosts', 'users', 'permissions', 'topic_permissions', 'global_parameters'];
const VHOST_LISTS = ['parameters', 'policies', 'queues', 'exchanges', 'bindings'];
const LISTS = [...GLOBAL_LISTS, ...VHOST_LISTS];

const LOCKOUT =
  'The file sets max-connections to 0, which refuses all new clients of a user or a virtual host. A migration leaves this limit at its source, so use an export from before the switch.';

export const definitions = {
  title: 'Definitions',
  needs: 'administrator',
  load: () => null,
  render: (_, place) => [
    heading('Definitions'),
    section(
      'Export',
      hint(
        'A JSON file in the format of RabbitMQ, with queues, exchanges, bindings, policies and shovels. ',
        'That of the whole broker also has virtual hosts, users and permissions. It contains no messages.',
      ),
      actions(button('Export definitions', () => exportFile(place))),
    ),
    section(
      'Import',
      hint('Adds the objects of such a file from Warren or RabbitMQ. Objects that the file does not name stay.'),
      actions(button('Import definitions', () => importFile(place))),
    ),
  ],
};

function scopeField({ vhost, vhosts }, help = undefined) {
  return selectField('Virtual host', 'vhost', [['', 'The whole broker'], ...vhosts.map(({ name }) => name)], {
    value: vhost,
    help,
  });
}

function exportFile(place) {
  ask({
    title: 'Export definitions',
    consequence: 'Keep the file secret. It can contain password hashes, and the passwords of shovels.',
    fields: scopeField(place),
    action: 'Download',
    async run({ vhost }) {
      const text = await request(path('definitions', vhost || undefined));
      download(`definitions-${vhost || place.cluster}-${new Date().toISOString().slice(0, 10)}.json`, text);
    },
  });
}

function importFile(place) {
  ask({
    title: 'Import definitions',
    consequence:
      'The file replaces users, permissions, policies and shovels with the same names. It can also change the limits of users and virtual hosts. The limits of a policy can delete messages.',
    sideEffects: ['Its shovels start at once, and take messages from their sources, also from those on other brokers.'],
    fields: [
      textField('File', 'file', { type: 'file', accept: '.json,application/json', required: true }),
      scopeField(place, 'Choose one only for the export of a single virtual host.'),
    ],
    action: 'Import',
    isDangerous: true,
    async run({ vhost, file }, form) {
      const content = await parseFile(file);
      checkScope(content, vhost);
      const risks = vhost ? describeDifferences(content, await get(path('vhosts', vhost))) : [];
      if (hasConnectionLimitZero(content)) risks.push(LOCKOUT);
      if (risks.length) requireConsent(form, risks.join(' '));
      const answer = await send('POST', path('definitions', vhost || undefined), file).catch((error) => {
        if (error.isOutcomeUnknown) throw error;
        throw new Error(`${error.message}\nValid entries of the file may have been imported.`);
      });
      if (answer?.skipped) throw new Error(`The definitions are imported, except:\n${answer.skipped.join('\n')}`);
      return 'The definitions are imported.';
    },
  });
}

/** Like RabbitMQ, the API accepts any JSON object. */
async function parseFile(file) {
  let content;
  try {
    content = JSON.parse(await file.text());
  } catch (error) {
    throw new Error(`${file.name} is not JSON: ${error.message}`);
  }
  if (!LISTS.some((list) => content?.[list]))
    throw new Error(`${file.name} has no definitions. Choose an export of Warren or RabbitMQ.`);
  return content;
}

/** Like RabbitMQ, the API puts the objects of all virtual hosts into the chosen one. */
function checkScope(content, vhost) {
  const foreign = LISTS.flatMap((list) => content[list]).find((entry) => entry?.vhost && entry.vhost !== vhost);
  if (vhost && foreign) {
    throw new Error(`The file has objects of the virtual host ${foreign.vhost}. Import it into the whole broker.`);
  }
  const global = GLOBAL_LISTS.find((list) => content[list]?.length);
  if (vhost && global)
    throw new Error(`An import into one virtual host would omit the ${global}. Import the file into the whole broker.`);
  if (!vhost && VHOST_LISTS.flatMap((list) => content[list] ?? []).some((entry) => !entry?.vhost)) {
    throw new Error('The file has objects that name no virtual host. Choose one for them.');
  }
}

/** Returns a sentence for each way in which the `target` differs from the virtual host of an export. */
function describeDifferences({ original_vhost_name: original, metadata }, target) {
  const sentences = [];
  if (original && original !== target.name)
    sentences.push(`The file is an export of ${original}, not of ${target.name}.`);
  const type = metadata?.default_queue_type;
  // RabbitMQ exports the word undefined for a virtual host without a default.
  if (type && type !== 'undefined' && type !== target.default_queue_type) {
    sentences.push(
      `The file has the default queue type ${type}, but ${target.name} keeps ${target.default_queue_type}. Declarations without a type can then fail, so change that virtual host first.`,
    );
  }
  return sentences;
}

/** Limits have several places in a file, and are objects or lists of pairs. */
function hasConnectionLimitZero(content) {
  return /"max-connections"[:,]0\b/.test(JSON.stringify(content));
}
