// A line chart of one metric over time, as inline SVG with a text alternative.

import { duration, make, number } from './elements.js';

const SVG = 'http://www.w3.org/2000/svg';
const WIDTH = 300;
const HEIGHT = 56;
const SHORTEST_MS = 60_000; // The chart covers at least this time.
// The line is interrupted where data points are missing for longer than this.
const GAP_MS = 5000;

export class Chart {
  // Each point of the history is an array. `place` is the index of the value that this chart plots.
  constructor(svg, name, unit, place) {
    Object.assign(this, { svg, name, unit, place });
    svg.setAttribute('viewBox', `0 0 ${WIDTH} ${HEIGHT}`);
    svg.setAttribute('preserveAspectRatio', 'none');
    [this.area, this.line] = ['area', 'line'].map((className) => {
      const path = document.createElementNS(SVG, 'path');
      path.setAttribute('class', className);
      svg.append(path);
      return path;
    });
    this.span = make('span');
    this.most = make('span');
    svg.after(make('span', { className: 'axis', attributes: { 'aria-hidden': 'true' } }, this.span, this.most));
  }

  draw(points) {
    const end = points.at(-1)[0];
    const span = Math.max(SHORTEST_MS, end - points[0][0]);
    const known = points.filter((point) => point[this.place] !== null);
    const most = Math.max(...known.map((point) => point[this.place]), 0);
    const x = ([at]) => (WIDTH - ((end - at) / span) * WIDTH).toFixed(1);
    const y = (point) => (HEIGHT - 2 - (point[this.place] / (most || 1)) * (HEIGHT - 6)).toFixed(1);
    let line = '';
    let area = '';
    known.forEach((point, index) => {
      const isFirst = !index || point[0] - known[index - 1][0] > GAP_MS;
      const isLast = index + 1 === known.length || known[index + 1][0] - point[0] > GAP_MS;
      line += `${isFirst ? 'M' : 'L'}${x(point)} ${y(point)}`;
      area += `${isFirst ? `M${x(point)} ${HEIGHT}` : ''}L${x(point)} ${y(point)}${isLast ? `V${HEIGHT}Z` : ''}`;
    });
    this.line.setAttribute('d', line);
    this.area.setAttribute('d', area);
    this.span.textContent = `last ${duration(span)}`;
    this.most.textContent = known.length ? `highest ${number(most)} ${this.unit}` : 'no data';
    this.svg.setAttribute('aria-label', `${this.name}, ${this.span.textContent}: ${this.most.textContent}`);
  }
}
