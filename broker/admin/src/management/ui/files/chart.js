// Line charts of samples, drawn as SVG.

import { element } from './elements.js';
import { count, duration, rate } from './format.js';

const [WIDTH, HEIGHT] = [600, 150];

/** The shortest time that a chart shows, in milliseconds. */
const SHORTEST = 300000;

/**
 * A chart of all samples. `at`: times in milliseconds. `lines`: pairs of a label and the values.
 * The labels below name the colours, and show the newest values or those under the pointer.
 */
export function chart({ title, at, lines, format = rate }) {
  const end = at.at(-1) ?? Date.now();
  const span = Math.max(SHORTEST, end - (at[0] ?? end));
  const top = roundUp(Math.max(1, ...lines.flatMap(([, values]) => values)));
  const x = (time) => WIDTH * (1 + (time - end) / span);
  const y = (value) => HEIGHT - (HEIGHT - 4) * (value / top);
  const figures = lines.map(([, values]) => element('b', {}, format(values.at(-1) ?? 0)));
  const cursor = element('line', { class: 'cursor', x1: -1, x2: -1, y1: 0, y2: HEIGHT });
  const when = element('span', { class: 'when' }, 'now');
  const show = (index) => {
    lines.forEach(([, values], line) => { figures[line].textContent = format(values[index] ?? 0); });
    const isLast = index === at.length - 1;
    const place = isLast ? -1 : x(at[index]);
    cursor.setAttribute('x1', place);
    cursor.setAttribute('x2', place);
    when.textContent = isLast ? 'now' : new Date(at[index]).toLocaleTimeString();
  };
  const point = ({ currentTarget, clientX }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    const time = end - span * (1 - (clientX - left) / width);
    const after = at.findIndex((sample) => sample >= time);
    if (at.length) show(after < 0 ? at.length - 1 : after);
  };
  return element('figure', { class: 'chart' },
    element('figcaption', {}, element('h2', {}, title), when),
    element('div', { class: 'plot' },
      element('svg', {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img',
        'aria-label': `${title} in the last ${duration(span / 1000)}, at most ${format(top)}`,
        onpointermove: point, onpointerleave: () => at.length && show(at.length - 1),
      },
      [0.5, 1].map((part) => element('line', { class: 'grid', x1: 0, x2: WIDTH, y1: y(top * part), y2: y(top * part) })),
      lines.map(([, values], line) => element('path', { class: `line line-${line}`, d: path(at.map(x), values.map(y)) })),
      cursor),
      element('span', { class: 'top' }, format(top)),
      element('div', { class: 'times', 'aria-hidden': 'true' },
        element('span', {}, `${duration(span / 1000)} ago`),
        element('span', {}, 'now')),
    ),
    element('ul', { class: 'legend' },
      lines.map(([label], line) => element('li', { class: `line-${line}` }, label, ' ', figures[line]))),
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

/** A chart of counts. */
export const countChart = (options) => chart({ ...options, format: count });
