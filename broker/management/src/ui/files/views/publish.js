// The dialog for publishing a message.

import { path, send } from '../api.js';
import { argumentsField, readArguments } from '../arguments.js';
import { ask } from '../dialog.js';
import { filled, folded, numberField, row, selectField, textArea, textField } from '../fields.js';

const TEXT_PROPERTIES = [
  'content_type',
  'content_encoding',
  'message_id',
  'correlation_id',
  'reply_to',
  'type',
  'app_id',
  'user_id',
];
const NUMBER_PROPERTIES = ['delivery_mode', 'priority', 'timestamp'];

/**
 * Publishes to an `exchange`, or to a `queue` through the default exchange.
 *
 * @param {{ vhost: string, exchange?: string, queue?: string }} target
 */
export function publish({ vhost, exchange = 'amq.default', queue }) {
  ask({
    title: `Publish to ${queue ?? exchange}`,
    vhost,
    consequence: queue && 'The message goes through the default exchange.',
    fields: [!queue && textField('Routing key', 'key'), messageFields()],
    action: 'Publish',
    async run({ key = queue, payload, encoding, ...values }, form) {
      const { routed } = await send('POST', path('exchanges', vhost, exchange, 'publish'), {
        routing_key: key,
        payload: encoding === 'base64' ? payload.replace(/\s/g, '') : payload,
        payload_encoding: encoding,
        properties: properties(values, readArguments(form)),
      });
      if (!routed)
        throw new Error(
          'The message was not routed to any queue and was dropped. Check the routing key and the bindings.',
        );
      return 'Message published and confirmed.';
    },
  });
}

function messageFields() {
  return [
    textArea('Payload', 'payload'),
    row(
      selectField('Encoding', 'encoding', [
        ['string', 'Text (UTF-8)'],
        ['base64', 'Base64'],
      ]),
      selectField('Delivery mode', 'delivery_mode', [
        ['2', 'Persistent'],
        ['1', 'Transient'],
      ]),
    ),
    argumentsField('Headers'),
    folded(
      'Properties',
      TEXT_PROPERTIES.map((name) => textField(name, name)),
      numberField('expiration', 'expiration', { help: 'Milliseconds' }),
      numberField('timestamp', 'timestamp', { help: 'Seconds since 1970', max: Number.MAX_SAFE_INTEGER }),
      numberField('priority', 'priority', { max: 255 }),
    ),
  ];
}

function properties(values, headers) {
  const given = filled(values);
  for (const name of NUMBER_PROPERTIES) {
    if (name in given) given[name] = Number(given[name]);
  }
  return { ...given, headers };
}
