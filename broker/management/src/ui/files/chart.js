// Line charts of samples, drawn as SVG.

import { element } from './elements.js';
import { count, duration, rate } from './format.js';

const [WIDTH, HEIGHT] = [600, 150];

/** Minimum time span of a chart, in milliseconds. */
const SHORTEST = 300000;

/** Renders the charts for a node's or a queue's history. Returns null if there are no samples. */
export function historyCharts({
  at,
  publish,
  deliver,
  ack,
  messages_ready: ready,
  messages_unacknowledged: unacknowledged,
}) {
  if (!at.length) return null;
  return element(
    'div',
    { class: 'charts' },
    chart({
      title: 'Messages per second',
      at,
      format: rate,
      lines: [
        ['Published', publish],
        ['Delivered', deliver],
        ['Acknowledged', ack],
      ],
    }),
    chart({
      title: 'Queued messages',
      at,
      format: count,
      lines: [
        ['Ready', ready],
        ['Unacknowledged', unacknowledged],
      ],
    }),
  );
}

/**
 * Renders a line chart. `at` holds the sample times in milliseconds, and `lines` holds [label, values] pairs. The
 * legend shows the latest values, or those under the pointer.
 */
function chart({ title, at, lines, format }) {
  const end = at.at(-1);
  const span = Math.max(SHORTEST, end - at[0]);
  const top = roundUp(Math.max(1, ...lines.flatMap(([, values]) => values)));
  const x = (time) => WIDTH * (1 + (time - end) / span);
  const y = (value) => HEIGHT - 2 - (HEIGHT - 6) * (value / top);
  // A refresh moves these handlers onto the existing DOM nodes, so look elements up from the event's target.
  const show = (plot, index) => {
    const figure = plot.closest('figure');
    figure.querySelectorAll('.legend b').forEach((value, line) => {
      value.textContent = format(lines[line][1][index]);
    });
    figure.querySelector('.when').textContent = new Date(at[index]).toLocaleTimeString();
    const place = index === at.length - 1 ? -1 : x(at[index]);
    for (const name of ['x1', 'x2']) plot.querySelector('.cursor').setAttribute(name, place);
  };
  const point = ({ currentTarget, clientX }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    const time = end - span * (1 - (clientX - left) / width);
    const after = at.findIndex((sample) => sample >= time);
    show(currentTarget, after < 0 ? at.length - 1 : after);
  };
  return element(
    'figure',
    { class: 'chart' },
    element(
      'figcaption',
      {},
      element('h2', {}, title),
      element('span', { class: 'when' }, new Date(end).toLocaleTimeString()),
    ),
    element(
      'div',
      { class: 'plot' },
      element(
        'svg',
        {
          viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
          preserveAspectRatio: 'none',
          role: 'img',
          'aria-label': `${title} in the last ${duration(span / 1000)}, at most ${format(top)}`,
          onpointermove: point,
          onpointerleave: ({ currentTarget }) => show(currentTarget, at.length - 1),
        },
        [0.5, 1].map((part) =>
          element('line', { class: 'grid', x1: 0, x2: WIDTH, y1: y(top * part), y2: y(top * part) }),
        ),
        lines.map(([, values], line) =>
          element('path', { class: `line line-${line}`, d: path(at.map(x), values.map(y)) }),
        ),
        element('line', { class: 'cursor', x1: -1, x2: -1, y1: 0, y2: HEIGHT }),
      ),
      element('span', { class: 'top' }, format(top)),
      element(
        'div',
        { class: 'times', 'aria-hidden': 'true' },
        element('span', {}, `${duration(span / 1000)} ago`),
        element('span', {}, 'now'),
      ),
    ),
    element(
      'ul',
      { class: 'legend' },
      lines.map(([label, values], line) =>
        element('li', { class: `line-${line}` }, label, ' ', element('b', {}, format(values.at(-1)))),
      ),
    ),
  );
}

function path(xs, ys) {
  return xs.map((x, index) => `${index ? 'L' : 'M'}${x.toFixed(1)} ${ys[index].toFixed(1)}`).join('');
}

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value);
}
