// Draws the play that recording.py has recorded. Words are only inserted as text, never as markup.
"use strict";

const byId = (id) => document.getElementById(id);
const play = JSON.parse(byId("play").textContent);

// Lengths are pixels on a screen of 1280 by 720.
const WIDTH = 1240, HEADING_HEIGHT = 26, CELL_WIDTH = 46, STATE_WIDTH = 190, LETTER_WIDTH = 9.5;
// A small screen gets a narrower drawing instead of a smaller scale. At this scale, the smallest labels have 11 pixels.
const SMALLEST_SCALE = 0.8;
// If the logs leave less than this width for the diagram, they go below it.
const NARROWEST_DIAGRAM = 300;
// The width of one unit of time, in which a message can arrive.
const WIDEST_UNIT = 150, USUAL_UNIT = 84, NARROWEST_UNIT = 44;
// The units of time that the diagram shows before the first warning of a long step.
const TIME_BEFORE_WARNING = 3;
// Each term has a colour and a pattern, which repeat after eight terms.
const TERMS = [
  ["#e4e4e4", ""],
  ["#9fd3f5", "M0 10L10 0"],
  ["#ffc266", "M5 0V10"],
  ["#93dcb8", "M0 0L10 10"],
  ["#f2b3d6", "M0 5H10"],
  ["#f3ea70", "M0 0L10 10M0 10L10 0"],
  ["#c9bcf5", "M3 5H7"],
  ["#f7a894", "M5 0V10M0 5H10"],
];

let position = 0;

function add(parent, tag, attributes, words = "") {
  const element = document.createElementNS(parent.namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.textContent = words;
  parent.append(element);
  return element;
}

// Adds text to an HTML element, and shows the parts between backticks as code.
function addText(parent, words) {
  words.split(/`([^`]+)`/).forEach((part, number) => {
    if (number % 2) add(parent, "code", {}, part);
    else parent.append(part);
  });
}

const addLine = (parent, words, style = "") => addText(add(parent, "p", { class: style }), words);
const write = (parent, x, y, words, style = "") => add(parent, "text", { x, y, class: style }, words);
const fillOf = (term) => (term ? `url(#term-${(term - 1) % TERMS.length})` : "#fff");
const shortened = (words, length) => ([...words].length > length ? [...words].slice(0, length - 1).join("") + "…" : words);

function drawArrow(parent, [x1, y1], [x2, y2], fate, isPast = false) {
  const group = add(parent, "g", { class: `message ${fate}${isPast ? " past" : ""}` });
  add(group, "line", { x1, y1, x2, y2 });
  if (fate === "delivered") {
    const degrees = (Math.atan2(y2 - y1, x2 - x1) * 180) / Math.PI;
    add(group, "path", { class: "head", d: "M2 0L-13 6V-6Z", transform: `translate(${x2} ${y2}) rotate(${degrees})` });
  } else if (fate === "lost") {
    add(group, "path", { d: `M${x2 - 7} ${y2 - 7}l14 14m0 -14l-14 14` });
  } else {
    add(group, "circle", { cx: x2, cy: y2, r: 6 });
  }
  return group;
}

function drawZigzag(parent, left, right, y) {
  const points = [];
  for (let x = Math.ceil(left / 7); x <= right / 7; x++) points.push(`${x * 7},${y + (x % 2 ? 4 : -4)}`);
  add(parent, "polyline", { class: "partition", points: points.join(" ") });
}

function drawLegend() {
  const legend = byId("legend");
  TERMS.forEach(([colour, d], number) => {
    const pattern = add(byId("patterns"), "pattern", { id: `term-${number}`, width: 10, height: 10, patternUnits: "userSpaceOnUse" });
    add(pattern, "rect", { width: 10, height: 10, fill: colour });
    if (d) add(pattern, "path", { d, stroke: "#000", "stroke-opacity": 0.22, "stroke-width": 1.5 });
  });
  // Adds an item to the legend, and returns the empty drawing for its symbol.
  const addItem = (width, words) => {
    const symbol = document.createElementNS(byId("picture").namespaceURI, "svg");
    symbol.setAttribute("viewBox", `0 0 ${width} 26`);
    add(legend, "span", {}).append(symbol, words);
    return symbol;
  };
  for (const fate of ["delivered", "waiting", "lost"]) drawArrow(addItem(50, fate), [0, 13], [40, 13], fate);
  if (play.scenes.some((scene) => scene.messages.some((message) => message.is_minor))) {
    drawArrow(addItem(50, "minor"), [0, 13], [40, 13], "delivered").classList.add("minor");
  }
  drawZigzag(addItem(44, "partition"), 0, 42, 13);
  add(legend, "span", {}, "Numbers in bars and logs are terms.");
  for (const [style, words] of [["entry committed", "known as committed"], ["entry", "not known"]]) {
    add(addItem(30, words), "rect", { x: 2, y: 3, width: 26, height: 20, class: style, fill: fillOf(1) });
  }
}

// Returns the layout of the table, which has a row with the state and the log of each node.
// The table is beside the diagram if there is room. Otherwise it is below the diagram, and repeats the node names.
function tableOf(frame, scene, width) {
  const namesWidth = 16 + 14 * Math.max(...frame.nodes.map((node) => node.name.length));
  const columnsCount = Math.max(4, scene.columns_count);
  const logsLeft = width - 4 - CELL_WIDTH * columnsCount;
  const table = { namesWidth, logsLeft, stateLeft: logsLeft - STATE_WIDTH, cellWidth: CELL_WIDTH, captionHeight: 0 };
  if (table.stateLeft - namesWidth >= NARROWEST_DIAGRAM) return { ...table, isBelow: false, height: 0 };
  table.stateLeft = namesWidth;
  table.logsLeft = namesWidth + STATE_WIDTH - 10;
  if (table.logsLeft + CELL_WIDTH * columnsCount > width) {
    // Long logs need the whole width, so the name and the state become a caption above each log.
    table.captionHeight = 26;
    table.logsLeft = 50;
    table.cellWidth = Math.min(CELL_WIDTH, (width - table.logsLeft) / columnsCount);
  }
  const rowHeight = 48 + table.captionHeight;
  return { ...table, isBelow: true, rowHeight, height: HEADING_HEIGHT + rowHeight * frame.nodes.length };
}

// Returns the layout of the diagram. The diagram scrolls, so that it ends with the present step.
// If that would hide the first warning of the step, the diagram begins just before that warning instead.
function layoutOf(frame, left, right, height) {
  const unitForPlay = Math.min(WIDEST_UNIT, (right - left) / (frame.end + 0.9));
  const unitForStep = Math.min(USUAL_UNIT, (right - left) / (frame.end - frame.start + 2));
  const unit = Math.max(NARROWEST_UNIT, unitForPlay, unitForStep);
  const earliestForEnd = Math.max(0, frame.end + 0.9 - (right - left) / unit);
  const isCut = frame.first_warning !== null && frame.first_warning.time - 1 < earliestForEnd && earliestForEnd > 0;
  const earliest = isCut ? Math.max(0, frame.first_warning.time - TIME_BEFORE_WARNING) : earliestForEnd;
  const rowHeight = (height - HEADING_HEIGHT) / frame.nodes.length;
  const rows = new Map(frame.nodes.map((node, row) => [node.name, HEADING_HEIGHT + (row + 0.5) * rowHeight]));
  return {
    left, right, earliest, isCut, rowHeight, height,
    barHeight: Math.min(26, rowHeight * 0.55),
    x: (time) => left + (time - earliest) * unit,
    y: (name) => rows.get(name),
  };
}

function drawLanes(diagram, captions, frame, scene, layout) {
  for (const { name } of frame.nodes) {
    add(diagram, "path", { class: "future", d: `M${layout.x(frame.end + 0.8)} ${layout.y(name)}H${layout.right}` });
    const changes = scene.changes.filter((change) => change.node === name && change.frame <= position);
    changes.forEach(({ time, role, term }, number) => {
      const x = Math.max(layout.left + 2, layout.x(time)), y = layout.y(name);
      const width = layout.x(changes[number + 1]?.time ?? frame.end + 0.8) - x;
      if (width <= 0) return;
      const bar = { x, y: y - layout.barHeight / 2, width, height: layout.barHeight, class: `lane ${role}`, fill: fillOf(term) };
      add(diagram, "rect", bar);
      const choices = role === "down" ? ["crashed", "down"] : [`${role} ${term}`, `${role.slice(0, 4)}. ${term}`, `${term}`];
      const words = choices.find((each) => each.length * LETTER_WIDTH + 6 < width);
      if (words) write(captions, x + 5, y, words, { down: "small down", leader: "small strong halo" }[role] ?? "small halo");
    });
  }
}

function drawPartitions(diagram, frame, scene, layout) {
  for (const barrier of scene.barriers) {
    if (barrier.frame > position || barrier.end < layout.earliest) continue;
    const left = Math.max(layout.left, layout.x(barrier.start) - 7);
    const right = layout.x(barrier.end === frame.end ? frame.end + 0.8 : barrier.end);
    drawZigzag(diagram, left, right, layout.y(barrier.above) + layout.rowHeight / 2);
  }
}

function drawMessages(diagram, scene, layout) {
  const labels = [];
  for (const message of scene.messages) {
    if (message.sent_frame > position) break;
    const hasEnded = message.fate !== "waiting" && message.end_frame <= position;
    const fate = hasEnded ? message.fate : "waiting";
    const frame = play.frames[position];
    const endTime = hasEnded ? message.end_time : frame.end + 0.6;
    if (endTime < layout.earliest) continue;
    const direction = Math.sign(layout.y(message.to) - layout.y(message.sender));
    const gap = fate === "delivered" ? 0 : Math.min(9, layout.rowHeight / 8);
    const from = [layout.x(message.sent_time), layout.y(message.sender) + (direction * layout.barHeight) / 2];
    const to = [layout.x(endTime), layout.y(message.to) - direction * (layout.barHeight / 2 + gap)];
    if (hasEnded && message.barrier) to[1] = layout.y(message.barrier) + layout.rowHeight / 2;
    const isPast = (hasEnded ? message.end_frame : message.sent_frame) < position;
    const isMinor = hasEnded && message.is_minor;
    const arrow = drawArrow(diagram, from, to, fate, isPast);
    arrow.classList.toggle("minor", isMinor);
    add(arrow, "title", {}, `${message.sender}->${message.to} ${message.text}`);
    if (!isPast && !isMinor) labels.push({ message, from, to });
  }
  drawLabels(diagram, labels, layout);
}

// Puts each label on its arrow, between two lanes. A label is left out if it would cover another one.
function drawLabels(diagram, labels, layout) {
  if (layout.rowHeight - layout.barHeight < 16) return;
  const taken = [];
  for (const { message, from, to } of labels) {
    const direction = Math.sign(to[1] - from[1]);
    const halfWidth = (message.label.length * LETTER_WIDTH) / 2 + 6;
    const stride = direction * layout.rowHeight;
    for (let y = layout.y(message.sender) + stride / 2; (to[1] - y) * direction > -8; y += stride) {
      let x = from[0] + ((to[0] - from[0]) * (y - from[1])) / (to[1] - from[1] || 1);
      // The end of the arrow tells the fate of the message, and must stay visible.
      x = Math.min(x, to[0] - halfWidth - 4);
      if (x < layout.left) continue;
      x = Math.max(x, layout.left + halfWidth);
      if (taken.some((other) => Math.abs(other.y - y) < 16 && Math.abs(other.x - x) < other.halfWidth + halfWidth)) continue;
      taken.push({ x, y, halfWidth });
      write(diagram, x, y, message.label, "small strong middle halo");
      break;
    }
  }
}

function drawEntry(row, { index, term, word, is_committed }, box, isRoomy) {
  const cell = add(row, "g", { class: "cell" }), x = box.x + box.width / 2, y = box.y + box.height / 2;
  add(cell, "rect", { ...box, class: is_committed ? "entry committed" : "entry", fill: fillOf(term) });
  add(cell, "title", {}, term ? `entry ${index} of term ${term}: ${word}` : `entry ${index} is in a snapshot`);
  write(cell, x, isRoomy ? y - 9 : y, term || "s", "strong middle halo");
  if (!isRoomy || !word) return;
  const text = write(cell, x, y + 9, shortened(word, 4), "small middle halo"), room = box.width - 6;
  if (text.getComputedTextLength() > room) text.classList.add("tiny");
  if (text.getComputedTextLength() > room) {
    text.setAttribute("textLength", room);
    text.setAttribute("lengthAdjust", "spacingAndGlyphs");
  }
}

function drawTable(picture, frame, table, layout) {
  const { stateLeft, logsLeft, cellWidth, captionHeight } = table;
  const top = table.isBelow ? layout.height : 0;
  const rowHeight = table.isBelow ? table.rowHeight : layout.rowHeight;
  const isRoomy = rowHeight >= 44, cellHeight = Math.min(46, rowHeight - captionHeight - 7);
  const cellLeft = (index) => logsLeft + (index - frame.first_index) * cellWidth;
  if (captionHeight) write(picture, 0, top + 13, "index", "small");
  else write(picture, logsLeft - 88, top + 13, "log index", "small");
  const lastIndex = Math.max(...frame.nodes.map((node) => node.log.at(-1)?.index ?? 0));
  for (let index = frame.first_index; index <= lastIndex; index++) {
    write(picture, cellLeft(index) + cellWidth / 2 - 2, top + 13, index, "small middle");
  }
  frame.nodes.forEach((node, number) => {
    const row = add(picture, "g", { class: "node" }), rowTop = top + HEADING_HEIGHT + number * rowHeight;
    const y = rowTop + (captionHeight + rowHeight) / 2;
    const role = node.role === "down" ? "crashed" : node.role;
    const vote = node.vote ? `, vote ${shortened(node.vote, 6)}` : "";
    const lineStyle = node.role === "leader" ? "small strong" : "small";
    if (table.isBelow) write(row, 0, captionHeight ? rowTop + 14 : y, node.name, "large strong");
    if (captionHeight) {
      write(row, stateLeft, rowTop + 14, `${role}, term ${node.term}${vote}`, lineStyle);
    } else if (isRoomy) {
      write(row, stateLeft, y - 11, role, node.role === "leader" ? "large strong" : "");
      write(row, stateLeft, y + 11, `term ${node.term}${vote}`);
    } else {
      write(row, stateLeft, y, `${role}, term ${node.term}`, lineStyle);
    }
    if (!node.log.length && frame.first_index === 1) write(row, logsLeft, y, "empty", "small faint");
    for (const entry of node.log) {
      drawEntry(row, entry, { x: cellLeft(entry.index), y: y - cellHeight / 2, width: cellWidth - 5, height: cellHeight }, isRoomy);
    }
  });
}

function drawPicture(frame) {
  const picture = byId("picture"), scene = play.scenes[frame.scene];
  const screenWidth = picture.getBoundingClientRect().width || WIDTH;
  const scale = Math.max(SMALLEST_SCALE, screenWidth / WIDTH), width = screenWidth / scale;
  const table = tableOf(frame, scene, width);
  // Rows of 48 pixels have room for the labels of messages. More than five nodes get lower rows, to fit on the screen.
  const rowsHeight = Math.max(48 * Math.min(5, frame.nodes.length), 30 * frame.nodes.length);
  picture.style.minHeight = `${(HEADING_HEIGHT + rowsHeight + table.height) * scale}px`;
  const wholeHeight = picture.getBoundingClientRect().height / scale, height = wholeHeight - table.height;
  const layout = layoutOf(frame, table.namesWidth, table.isBelow ? width : table.stateLeft - 14, height);
  picture.setAttribute("viewBox", `0 0 ${width} ${wholeHeight}`);
  picture.replaceChildren();
  const area = { x: layout.left, y: 0, width: layout.right - layout.left, height };
  add(add(picture, "clipPath", { id: "area" }), "rect", area);
  const diagram = add(picture, "g", { "clip-path": "url(#area)" });
  if (frame.step) {
    const x = layout.x(frame.start);
    add(diagram, "rect", { class: "now", x, y: 0, width: layout.x(frame.end + 0.8) - x, height });
  }
  drawPartitions(diagram, frame, scene, layout);
  const [bars, arrows, captions] = [1, 2, 3].map(() => add(diagram, "g", {}));
  drawLanes(bars, captions, frame, scene, layout);
  drawMessages(arrows, scene, layout);
  if (frame.first_warning) {
    const { node, time } = frame.first_warning;
    const ring = add(arrows, "circle", { class: "warning", cx: layout.x(time), cy: layout.y(node), r: layout.barHeight * 0.8 });
    add(ring, "title", {}, "the first warning of this step");
  }
  write(picture, layout.left, 13, layout.isCut ? "time → (only the part at the warning)" : "time →", "small");
  for (const { name } of frame.nodes) write(picture, 0, layout.y(name), name, "large strong");
  drawTable(picture, frame, table, layout);
}

function drawWords(frame) {
  const sentence = byId("sentence"), told = byId("told"), clients = byId("clients");
  for (const id of ["sentence", "harm", "notes", "told", "clients"]) byId(id).replaceChildren();
  addText(sentence, play.sentences[frame.sentence]);
  sentence.className = "";
  if (sentence.scrollHeight > sentence.clientHeight + 2) sentence.className = "long";
  byId("harm").hidden = !frame.harm;
  // A counterexample opens with its harm, above everything that leads to it.
  document.body.classList.toggle("opening", position === 0);
  if (frame.harm) addText(byId("harm"), `Harm: ${frame.harm}`);
  for (const note of frame.notes) addLine(byId("notes"), note);
  byId("step").textContent = frame.step && `> ${frame.step}`;
  if (position === 0 && play.without) add(told, "p", { class: "new" }, `Without the rule ${play.without}, ${play.absence}.`);
  // Only a few lines are in view, so warnings come first.
  const isWarning = (line) => line.startsWith("Warning: ");
  for (const line of frame.told.filter(isWarning)) addLine(told, line, "new");
  for (const line of frame.told) if (!isWarning(line)) addLine(told, line);
  if (position === 0) add(told, "p", {}, "The buttons and the arrow keys go forward and back. The shaded strip is the present step.");
  told.scrollTop = 0;
  byId("step").className = told.scrollHeight > told.clientHeight + 4 ? "more" : "";
  const firstNew = frame.answers.length - frame.new_answers_count;
  frame.answers.forEach((line, number) => add(clients, "p", { class: number >= firstNew ? "new" : "" }, line));
  for (const line of frame.waiting) add(clients, "p", {}, line);
  if (!clients.childElementCount) add(clients, "p", {}, "Nothing yet.");
  clients.scrollTop = clients.scrollHeight;
}

function show(wanted) {
  const last = play.frames.length - 1;
  position = Math.max(0, Math.min(last, wanted));
  byId("position").textContent = `${position} / ${last}`;
  byId("slider").value = position;
  byId("back").disabled = position === 0;
  byId("forward").disabled = position === last;
  drawWords(play.frames[position]);
  drawPicture(play.frames[position]);
}

document.title = `${play.title}: hraft study`;
byId("title").textContent = play.title;
byId("rule").textContent = play.without ? `without the rule ${play.without}` : "with all rules";
if (play.student_file) byId("rule").textContent = `with ${play.student_file}`;
byId("rule").className = play.without ? "removed" : "";
for (const note of play.frames.flatMap((frame) => frame.notes)) addLine(byId("all-notes"), note);
byId("notation").hidden = !byId("all-notes").childElementCount;
byId("slider").max = play.frames.length - 1;
byId("slider").addEventListener("input", (event) => show(Number(event.target.value)));
byId("back").addEventListener("click", () => show(position - 1));
byId("forward").addEventListener("click", () => show(position + 1));
addEventListener("resize", () => show(position));
addEventListener("keydown", (event) => {
  if (event.key === "Escape") byId("notation").open = false;
  // Remote controls for presentations send PageUp and PageDown.
  const moves = { ArrowLeft: -1, PageUp: -1, ArrowRight: 1, PageDown: 1, Home: -Infinity, End: Infinity };
  if (!(event.key in moves) || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  show(position + moves[event.key]);
});
drawLegend();
show(0);
