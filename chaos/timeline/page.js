"use strict";
/* Draws the timeline from the page's data block. All data is sorted by time, so a binary search finds the part that
 * is in view, and a frame reads only that part. Texts from the trace are never interpreted as HTML. */
(() => {
  const data = JSON.parse(document.getElementById("data").textContent);
  const by = (id) => document.getElementById(id);
  const AXIS = 24, ROW = 18, PAD = 14, NEAR = 7, SECOND = 1e6, MOST_ARROWS = 6000;
  const HIDDEN_TYPES = new Set(["PING", "PONG"]), HIDDEN_KINDS = new Set(["disk", "node"]);
  const GENERIC = new Set(["step", "fault"]); // names of live steps, whose details describe them fully
  const FATE = { arrived: 0, gossip: 1, lost: 2, never: 3 };
  const { hosts, records, kinds, spans, lanes } = data;
  const GUTTER = Math.min(200, Math.max(72, ...hosts.map((host) => 8 * host.length + (data.tasks.length ? 116 : 24))));
  const FONT = "11px system-ui, 'DejaVu Sans', sans-serif";
  const END = Math.max(data.end, SECOND / 100), ZERO = data.zero ?? 0;

  const text = (value) => (typeof value === "number" && value < 0 ? data.texts[-1 - value] : value);
  const seconds = (at, digits = 3) => ((at - ZERO) / SECOND).toFixed(digits);
  const kindOf = (record) => kinds[record[2]];
  const valueOf = (record, name) => {
    const place = data.fields[record[2]].indexOf(name);
    return place < 0 ? null : text(record[3 + place]);
  };

  function element(name, props = {}, ...children) {
    const made = Object.assign(document.createElement(name), props);
    made.append(...children);
    return made;
  }

  /* Binary search: return the first index at which `test` is true. It must also be true at all later ones. */
  function firstPlace(length, test) {
    let low = 0, high = length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (test(middle)) high = middle; else low = middle + 1;
    }
    return low;
  }

  // arrows, marks and colours, computed once

  const arrows = data.arrows.map(([from, to, source, target, fate, sent, arrived]) => {
    const start = sent < 0 ? null : records[sent];
    return { from, to, source, target, fate, sent, arrived, type: (start && valueOf(start, "type")) || "unknown" };
  });
  const ways = new Map(); // numbers each combination of source, target, type and fate
  for (const arrow of arrows) {
    const way = `${arrow.source}/${arrow.target}/${arrow.type}/${arrow.fate}`;
    if (!ways.has(way)) ways.set(way, ways.size);
    arrow.way = ways.get(way);
  }
  const together = new Map(); // messages that leave together are drawn side by side
  for (const arrow of arrows) {
    const frame = `${arrow.source}/${arrow.target}/${Math.round(arrow.from / 1000)}`;
    arrow.shift = together.get(frame) ?? 0;
    together.set(frame, Math.min(arrow.shift + 4, 16));
  }
  const columns = new Float64Array(ways.size);
  const latestEnd = new Float64Array(arrows.length); // the latest end up to each arrow, for binary search
  arrows.forEach((arrow, place) => { latestEnd[place] = Math.max(arrow.to, place ? latestEnd[place - 1] : 0); });

  const MARKED = new Set(["fault", "state", "node", "disk", "command", "violation"]);
  const lasting = new Set(spans.map((span) => span.record));
  const marks = [];
  records.forEach((record, index) => {
    const kind = kindOf(record);
    if (MARKED.has(kind) && !lasting.has(index)) marks.push({ at: record[0], lane: record[1], kind, index });
  });
  const violations = marks.filter((mark) => mark.kind === "violation");

  function counted(values) {
    const counts = new Map();
    for (const value of values) counts.set(value, (counts.get(value) || 0) + 1);
    return [...counts].sort((a, b) => b[1] - a[1]);
  }
  // One colour per part of the protocol and per PBFT phase. The first matching row wins.
  const JOBS = [
    ["pre-prepare", /^PRE_PREPARE$/, "#8467ff"],
    ["prepare", /^PREPARE$/, "#3b7ddd"],
    ["commit", /^(COMMIT|CERTIFICATE)$/, "#2a9d6f"],
    ["view change", /^(VIEW_CHANGE|NEW_VIEW)$/, "#d8569b"],
    ["transactions, blocks", /^(TX_SUBMIT|CHAIN_)/, "#b0713f"],
    ["gossip", /^(BATCH|HEARTBEAT|DISCOVERY)$/, "#7c8f1f"],
    ["sync", /^SYNC_/, "#1ba3b8"],
    ["moves, files", /^(MOVE_|TASK_MOVED|CHUNK|DELTA)/, "#e08a1e"],
    ["leases, tasks", /^(LEASE_|TASK|AGENT_OFFERS|OUTPUT_ACK)/, "#5b8aa6"],
    ["other", /^/, "#a3a9b5"],
  ];
  const typeCounts = counted(arrows.map((arrow) => arrow.type));
  const kindCounts = counted(marks.map((mark) => mark.kind));
  const colourOf = new Map(typeCounts.map(([type]) => [type, JOBS.find(([, types]) => types.test(type))[2]]));
  const milestones = data.milestones.map(([index, kind, words, from, until]) => ({ index, kind, words, from, until }));
  const off = { types: new Set(HIDDEN_TYPES), kinds: new Set(HIDDEN_KINDS) };

  // Faults with a duration are drawn in rows above the lanes, each in the first row that is free at its start.
  const rowEnds = [];
  for (const span of spans) {
    let row = rowEnds.findIndex((until) => until <= span.from);
    if (row < 0) row = rowEnds.length < 6 ? rowEnds.length : 5;
    rowEnds[row] = Math.max(rowEnds[row] || 0, span.until);
    span.row = row;
  }
  const MOMENT_ROWS = 2; // for faults without a duration
  const TOP = AXIS + (rowEnds.length + MOMENT_ROWS) * ROW + 12;

  // the view

  const canvas = by("canvas"), pen = canvas.getContext("2d");
  const view = { from: 0, until: END, scroll: 0, width: 0, height: 0, lane: 60, share: 1 };
  let hits = [], captions = [], pinned = null, pointed = null, colours = {}, asked = false;

  const scale = () => (view.width - GUTTER - PAD) / (view.until - view.from);
  const xOf = (at) => GUTTER + (at - view.from) * scale();
  const atOf = (x) => view.from + (x - GUTTER) / scale();
  const yOf = (lane) => TOP + view.lane * (lane + 0.5) - view.scroll;

  function show(from, until) {
    const length = Math.min(Math.max(until - from, 20), END * 1.04);
    const begin = Math.min(Math.max(from, -END * 0.02), END * 1.02 - length);
    view.from = begin;
    view.until = begin + length;
    ask();
  }
  const zoom = (factor, at = (view.from + view.until) / 2) =>
    show(at - (at - view.from) * factor, at + (view.until - at) * factor);
  const move = (share) => { const by = (view.until - view.from) * share; show(view.from + by, view.until + by); };
  const jump = (at) => {
    const length = Math.min(view.until - view.from, 6 * SECOND);
    show(at - length * 0.7, at + length * 0.3);
  };
  function scroll(by) {
    const most = Math.max(0, TOP + view.lane * hosts.length - view.height);
    view.scroll = Math.min(Math.max(view.scroll + by, 0), most);
    ask();
  }

  function measure() {
    const box = canvas.getBoundingClientRect(), dense = window.devicePixelRatio || 1;
    view.width = box.width;
    view.height = box.height;
    canvas.width = Math.round(box.width * dense);
    canvas.height = Math.round(box.height * dense);
    pen.setTransform(dense, 0, 0, dense, 0, 0);
    view.lane = Math.min(150, Math.max(34, (view.height - TOP - 6) / Math.max(1, hosts.length)));
    const style = getComputedStyle(document.documentElement);
    for (const name of ["back", "ink", "dim", "edge", "band", "bad", "good", "warm", "lost", "focus", "panel"])
      colours[name] = style.getPropertyValue(`--${name}`).trim();
    scroll(0);
    draw(); // redraw immediately: resizing clears the canvas
  }
  function ask() {
    if (!asked) { asked = true; requestAnimationFrame(() => { asked = false; draw(); }); }
  }

  // drawing, from the back to the front

  function draw() {
    hits = [];
    captions = [];
    pen.clearRect(0, 0, view.width, view.height);
    pen.save();
    pen.beginPath();
    pen.rect(GUTTER, 0, view.width - GUTTER, view.height);
    pen.clip();
    pen.font = FONT;
    pen.save();
    pen.beginPath();
    pen.rect(GUTTER, TOP - 8, view.width, view.height);
    pen.clip();
    drawLanes();
    drawSides();
    const drawn = drawArrows();
    pen.restore();
    drawAxis();
    drawSpans();
    const marked = drawMarks();
    drawMilestones();
    drawCaptions();
    drawChosen();
    placeTasks();
    pen.restore();
    placeLabels();
    canvas.dataset.arrows = drawn;
    canvas.dataset.violations = marked;
    by("shown").textContent =
      `${seconds(Math.max(0, view.from), 2)} s to ${seconds(Math.min(END, view.until), 2)} s · ${drawn} arrows` +
      (view.share > 1 ? ` (showing 1 in ${view.share}, plus all lost messages; zoom in to see all)` : "");
  }

  // All text on the canvas is drawn last, in the order of RANK. A caption never covers one that is already drawn.
  const RANK = { axis: 0, span: 1, fault: 2, violation: 3, alarm: 4, milestone: 5, state: 6, step: 7 }, CAPTION = 15;
  const overlap = (a, b) => a.left < b.left + b.width && b.left < a.left + a.width && Math.abs(a.top - b.top) < CAPTION;

  /* Queue a caption. `places` returns the preferred [left, top] positions for a caption of the given width. */
  function caption(rank, words, ink, places, background = null) {
    if (words) captions.push({ rank, words, ink, places, background });
  }

  /* Draw each caption at its first free position. One that fits nowhere is omitted: its marker has a tooltip. */
  function drawCaptions() {
    const taken = [];
    pen.textAlign = "left";
    pen.textBaseline = "middle";
    for (const { words, ink, places, background } of captions.sort((a, b) => a.rank - b.rank)) {
      const width = pen.measureText(words).width + 8;
      const box = places(width).map(([left, top]) => ({ left, top, width })).find((one) =>
        one.left >= GUTTER && one.left + width <= view.width && !taken.some((other) => overlap(one, other)));
      if (!box) continue;
      taken.push(box);
      if (background) {
        pen.fillStyle = background;
        pen.fillRect(box.left, box.top, width, CAPTION);
      }
      pen.fillStyle = ink;
      pen.fillText(words, box.left + 4, box.top + CAPTION / 2 + 0.5);
    }
  }

  function drawAxis() {
    const rough = (view.until - view.from) / Math.max(2, view.width / 110);
    const power = 10 ** Math.floor(Math.log10(rough));
    const step = [1, 2, 5, 10].map((times) => times * power).find((one) => one >= rough);
    const digits = Math.max(0, Math.ceil(6 - Math.log10(step)));
    pen.strokeStyle = colours.edge;
    pen.lineWidth = 1;
    pen.beginPath();
    for (let at = ZERO + Math.ceil((Math.max(0, view.from) - ZERO) / step) * step; at <= view.until; at += step) {
      const x = Math.round(xOf(at)) + 0.5;
      pen.moveTo(x, AXIS - 4);
      pen.lineTo(x, AXIS);
      caption(RANK.axis, `${seconds(at, digits)} s`, colours.dim, (width) => [[x - width / 2, 4]]);
    }
    pen.moveTo(GUTTER, AXIS + 0.5);
    pen.lineTo(view.width, AXIS + 0.5);
    pen.stroke();
  }

  const LOOKS = { OPERATIONAL: "good", running: "good", down: "bad", paused: "warm", absent: "edge" };

  function drawLanes() {
    hosts.forEach((_, lane) => {
      const y = yOf(lane);
      if (y < TOP - view.lane || y > view.height + view.lane) return;
      if (lane % 2 === 0) {
        pen.fillStyle = colours.band;
        pen.fillRect(GUTTER, y - view.lane / 2, view.width, view.lane);
      }
      for (const [from, until, state, index] of lanes[lane]) {
        if (until < view.from || from > view.until) continue;
        const left = Math.max(GUTTER, xOf(from)), width = Math.max(1, xOf(until) - left);
        pen.globalAlpha = 1;
        pen.fillStyle = colours[LOOKS[state] || "focus"];
        if (state === "down" || state === "paused") drawGap(state, left, y, width);
        else if (state === "absent") pen.fillRect(left, y - 0.5, width, 1);
        else pen.fillRect(left, y - 1, width, 2);
        if (state === "OPERATIONAL" || state === "absent" || width < 70) continue;
        const top = state === "down" || state === "paused" ? y - CAPTION / 2 : y - CAPTION - 1;
        if (top >= TOP - 8) caption(RANK.state, fitting(state, width - 14), pen.fillStyle, () => [[left + 5, top]]);
        if (index >= 0) hits.push({ kind: "mark", x: left + 4, y, records: [index] });
      }
    });
  }

  /* Draw an interval in which a process was down or paused. It is hatched, so it is visible without colours too. */
  function drawGap(state, left, y, width) {
    const half = Math.min(12, view.lane / 4);
    pen.save();
    pen.globalAlpha = 0.14;
    pen.fillRect(left, y - half, width, half * 2);
    pen.globalAlpha = 0.45;
    pen.strokeStyle = pen.fillStyle;
    pen.lineWidth = 1;
    pen.beginPath();
    pen.rect(left, y - half, width, half * 2);
    pen.clip();
    const lean = state === "down" ? half : 0;
    for (let x = Math.max(left, GUTTER); x < Math.min(left + width, view.width) + half; x += 7) {
      pen.moveTo(x - lean, y + half);
      pen.lineTo(x + lean, y - half);
    }
    pen.stroke();
    pen.restore();
  }

  function fitting(words, width) {
    if (pen.measureText(words).width <= width) return words;
    const most = firstPlace(words.length, (length) => pen.measureText(`${words.slice(0, length + 1)}…`).width > width);
    return most < 3 ? "" : `${words.slice(0, most)}…`;
  }

  /* Shade the lanes on the two sides of a fault. One side gets a strip at the top edge, the other at the bottom. */
  function drawSides() {
    for (const span of spans) {
      if (span.until < view.from || span.from > view.until) continue;
      const left = Math.max(GUTTER, xOf(span.from)), width = Math.max(2, Math.min(view.width, xOf(span.until)) - left);
      span.sides.forEach((side, which) => {
        for (const lane of side) {
          pen.globalAlpha = text(span.name) === "cut" ? 0.1 : 0.05;
          pen.fillStyle = which ? colours.focus : colours.warm;
          const top = yOf(lane) - view.lane / 2;
          pen.fillRect(left, top, width, view.lane);
          pen.globalAlpha = 0.7;
          pen.fillRect(left, which ? top + view.lane - 2 : top, width, 2);
        }
      });
    }
    pen.globalAlpha = 1;
  }

  function drawSpans() {
    for (const span of spans) {
      if (span.until < view.from || span.from > view.until) continue;
      const left = Math.max(GUTTER, xOf(span.from)), width = Math.max(3, Math.min(view.width, xOf(span.until)) - left);
      const top = AXIS + 4 + (span.row + MOMENT_ROWS) * ROW;
      pen.fillStyle = colours.warm;
      pen.globalAlpha = 0.25;
      pen.fillRect(left, top, width, ROW - 3);
      pen.globalAlpha = 1;
      pen.fillRect(left, top, 2, ROW - 3);
      const words = fitting(`${text(span.name)}  ${text(span.detail) ?? ""}`, width - 12);
      caption(RANK.span, words, colours.ink, () => [[left + 2, top]]);
      hits.push({ kind: "box", left, top, width, height: ROW - 3, records: [span.record] });
    }
  }

  function drawArrows() {
    const first = firstPlace(arrows.length, (place) => latestEnd[place] >= view.from);
    const last = firstPlace(arrows.length, (place) => arrows[place].from > view.until);
    const seen = (arrow) => arrow.to >= view.from && !off.types.has(arrow.type);
    let candidates = 0, drawn = 0;
    for (let place = first; place < last; place++) if (seen(arrows[place])) candidates++;
    view.share = Math.ceil(candidates / MOST_ARROWS) || 1;
    const lines = new Map();
    columns.fill(-Infinity);
    for (let place = first; place < last; place++) {
      const arrow = arrows[place];
      if (!seen(arrow) || (arrow.fate < FATE.lost && place % view.share)) continue;
      const line = lineOf(arrow), column = Math.round(line[0]);
      if (columns[arrow.way] === column) continue; // an equal arrow is already in this column of pixels
      columns[arrow.way] = column;
      if (Math.max(line[1], line[3]) < TOP - 9 || Math.min(line[1], line[3]) > view.height) continue;
      const style = arrow.fate >= FATE.lost ? "lost" : arrow.fate === FATE.gossip ? `~${arrow.type}` : arrow.type;
      if (!lines.has(style)) lines.set(style, []);
      lines.get(style).push([line, arrow.fate]);
      hits.push({ kind: "line", line, records: [arrow.sent, arrow.arrived].filter((index) => index >= 0) });
      drawn++;
    }
    const heads = drawn < 4000;
    pen.lineWidth = 1.2;
    pen.globalAlpha = drawn > 1500 ? 0.55 : 0.85;
    for (const [style, group] of lines) {
      const gossip = style[0] === "~";
      pen.strokeStyle = pen.fillStyle = style === "lost" ? colours.bad : colourOf.get(gossip ? style.slice(1) : style);
      pen.setLineDash(gossip && heads ? [5, 3] : []);
      pen.beginPath();
      for (const [[x1, y1, x2, y2]] of group) { pen.moveTo(x1, y1); pen.lineTo(x2, y2); }
      pen.stroke();
      pen.setLineDash([]);
      if (heads) drawHeads(style, group);
    }
    pen.globalAlpha = 1;
    return drawn;
  }

  /* Return an arrow's end points as [x1, y1, x2, y2]. The arrow of a lost message stops before its target. */
  function lineOf({ from, to, source, target, fate, shift }) {
    const x1 = xOf(from) + shift, y1 = yOf(source), y2 = target < 0 ? y1 + view.lane / 2 : yOf(target);
    if (fate < FATE.lost) return [x1, y1, xOf(to) + shift, y2];
    return [x1, y1, x1 + 8, y1 + Math.sign(y2 - y1) * Math.min(Math.abs(y2 - y1), view.lane) * 0.4];
  }

  /* Draw the heads of all arrows of one style, as one path. */
  function drawHeads(style, group) {
    pen.beginPath();
    for (const [[x1, y1, x2, y2], fate] of group) {
      if (fate === FATE.never) {
        pen.moveTo(x2 + 3, y2);
        pen.arc(x2, y2, 3, 0, 7);
      } else if (fate === FATE.lost) {
        pen.moveTo(x2 - 3.5, y2 - 3.5); pen.lineTo(x2 + 3.5, y2 + 3.5);
        pen.moveTo(x2 - 3.5, y2 + 3.5); pen.lineTo(x2 + 3.5, y2 - 3.5);
      } else {
        const way = Math.atan2(y2 - y1, x2 - x1);
        pen.moveTo(x2, y2);
        pen.lineTo(x2 - 7 * Math.cos(way - 0.4), y2 - 7 * Math.sin(way - 0.4));
        pen.lineTo(x2 - 7 * Math.cos(way + 0.4), y2 - 7 * Math.sin(way + 0.4));
      }
    }
    if (style === "lost") pen.stroke(); else pen.fill();
  }

  const SHAPES = {
    command: (x, y) => polygon([[x, y - 5], [x + 5, y], [x, y + 5], [x - 5, y]]),
    node: (x, y) => { pen.beginPath(); pen.arc(x, y, 3, 0, 7); pen.fill(); },
    disk: (x, y) => pen.fillRect(x - 3, y - 3, 6, 6),
    started: (x, y) => polygon([[x - 4, y - 6], [x + 5, y], [x - 4, y + 6]]),
    down: (x, y) => pen.fillRect(x - 4, y - 4, 8, 8),
    paused: (x, y) => { pen.fillRect(x - 4, y - 5, 3, 10); pen.fillRect(x + 1, y - 5, 3, 10); },
    fault: (x, y) => polygon([[x, y], [x - 5, y - 9], [x + 5, y - 9]]),
    violation: (x, y) => polygon([0, 1, 2, 3, 4, 5, 6, 7, 8, 9].map((corner) => {
      const far = corner % 2 ? 4 : 10, turn = (corner / 10) * 2 * Math.PI - Math.PI / 2;
      return [x + far * Math.cos(turn), y + far * Math.sin(turn)];
    })),
  };
  const INKS = {
    command: "ink", node: "dim", disk: "warm", fault: "warm", violation: "bad",
    state: "focus", started: "focus", down: "bad", paused: "warm",
  };
  const lookOf = (mark) => {
    if (mark.kind !== "state") return mark.kind;
    const state = valueOf(records[mark.index], "state");
    return state === "down" || state === "paused" ? state : "started";
  };

  function polygon(points) {
    pen.beginPath();
    points.forEach(([x, y]) => pen.lineTo(x, y));
    pen.closePath();
    pen.fill();
  }

  function drawMarks() {
    const first = firstPlace(marks.length, (place) => marks[place].at >= view.from);
    const columns = new Set();
    let red = 0;
    for (let place = first; place < marks.length && marks[place].at <= view.until; place++) {
      const mark = marks[place];
      if (off.kinds.has(mark.kind)) continue;
      const x = xOf(mark.at), y = mark.lane < 0 ? AXIS + 4 + ROW - 4 : yOf(mark.lane);
      const column = `${mark.lane}/${mark.kind}/${Math.round(x)}`;
      if (columns.has(column)) continue;
      columns.add(column);
      if (mark.lane >= 0 && y < TOP - 8) continue;
      pen.fillStyle = colours[INKS[mark.kind]];
      if (mark.kind === "violation") { drawViolation(mark, x); red++; }
      if (mark.kind === "fault") drawMoment(mark, x, y);
      const look = lookOf(mark);
      pen.fillStyle = colours[INKS[look]];
      SHAPES[look](x, y);
      hits.push({ kind: "mark", x, y: mark.kind === "fault" ? y - 5 : y, records: [mark.index] });
    }
    return red;
  }

  function drawMoment(mark, x, y) {
    const name = valueOf(records[mark.index], "name"), detail = valueOf(records[mark.index], "detail") ?? "";
    pen.globalAlpha = 0.35;
    pen.fillRect(x, y, 1, view.height);
    pen.globalAlpha = 1;
    const [rank, ink] = name === "step" ? [RANK.step, colours.dim] : [RANK.fault, colours.warm];
    caption(rank, fitting(GENERIC.has(name) ? detail : `${name} ${detail}`, 300), ink, (width) => beside(x, 5, width), colours.back);
  }

  /* Return the positions for a caption in the rows above the lanes: to the right of `x`, and then to the left. */
  function beside(x, gap, width) {
    const tops = Array.from({ length: MOMENT_ROWS }, (_, row) => AXIS + 4 + row * ROW);
    return [x + gap, x - gap - width].flatMap((left) => tops.map((top) => [left, top]));
  }

  function drawViolation(mark, x) {
    pen.fillRect(x - 1, AXIS, 2, view.height);
    const words = `violation: ${valueOf(records[mark.index], "checker")}`;
    caption(RANK.violation, words, colours.back, (width) => beside(x, 0, width).reverse(), colours.bad);
  }

  const TONES = { leader: "focus", decision: "good", move: "warm", alarm: "bad" };

  /* Draw a dot and a caption for each milestone. */
  function drawMilestones() {
    for (const { index, kind, words } of milestones) {
      const [at, lane] = records[index], x = xOf(at), y = yOf(lane);
      if (at < view.from || at > view.until || y < TOP - 8) continue;
      pen.fillStyle = colours[TONES[kind]];
      pen.beginPath();
      pen.arc(x, y, 5, 0, 7);
      pen.fill();
      hits.push({ kind: "mark", x, y, records: [index] });
      const above = y - CAPTION - 8, below = y + 8;
      const tops = (kind === "leader" ? [above, below] : [below, above]).filter((top) => top >= TOP - 8);
      const places = (width) => tops.map((top) => [Math.max(GUTTER, Math.min(x - 10, view.width - width - 2)), top]);
      caption(kind === "alarm" ? RANK.alarm : RANK.milestone, fitting(words, 320), colours.back, places, pen.fillStyle);
    }
  }

  function drawChosen() {
    for (const hit of [pinned, pointed]) {
      if (!hit) continue;
      const same = hits.find((one) => one.records[0] === hit.records[0]) || null;
      if (!same) continue;
      pen.strokeStyle = pen.fillStyle = colours.ink;
      pen.lineWidth = 2.5;
      pen.beginPath();
      if (same.kind === "line") { pen.moveTo(same.line[0], same.line[1]); pen.lineTo(same.line[2], same.line[3]); }
      else if (same.kind === "box") pen.rect(same.left, same.top, same.width, same.height);
      else pen.arc(same.x, same.y, 9, 0, 7);
      pen.stroke();
    }
  }

  const labels = hosts.map((host) => element("li", { textContent: host, title: host }));
  by("lanes").append(...labels);
  by("lanes").style.width = `${GUTTER - 8}px`;
  function placeLabels() {
    labels.forEach((label, lane) => {
      label.style.top = `${yOf(lane)}px`;
      label.style.visibility = yOf(lane) < TOP - 4 ? "hidden" : "visible";
    });
  }

  // the tasks: one row per attempt, on the same time axis as the canvas

  const LABEL_ROWS = 6, BAR = 19;
  const attempts = data.tasks.flatMap((task) => {
    const about = ` ${[task.type, `from ${task.borrower}`, task.label, task.state.toLowerCase()].filter(Boolean).join(" · ")}`;
    const rows = task.attempts.map(attemptRow);
    by("tasks").append(element("article", {},
      element("h3", { textContent: `task ${task.id.slice(0, 8)}`, title: task.id }, element("span", { textContent: about })),
      ...(task.notes.length ? [element("p", { textContent: task.notes.join(" ") })] : []), ...rows.map(({ row }) => row)));
    return rows;
  });
  if (data.tasks_left_out) by("tasks").append(element("p", { className: "dim", textContent: `and ${data.tasks_left_out} more tasks` }));
  by("tasks").hidden = !data.tasks.length;

  /* Create the bars, markers and labels of an attempt. The labels are listed in order of importance. */
  function attemptRow({ number, lender, record, queued, began, ended, stopped, finished, outcome, why, steps, faults }) {
    const name = element("b", { title: `attempt ${number} on ${lender}` });
    const row = element("div", { className: "attempt" }, name), shapes = [], texts = [];
    const shape = (className, from, until, title, index = record) =>
      shapes.push({ from, until, node: row.appendChild(element("i", { className, title, onclick: () => pin([index]) })) });
    const label = (className, at, words, until = at) =>
      texts.push({ at, until, words, node: row.appendChild(element("span", { className, title: words })) });
    for (const [from, until, words] of faults) {
      shape("fault", from, until, words);
      label("fault", from, words, until);
    }
    shape("queued", queued, began, "queued");
    shape(`running ${outcome}`, began, outcome === "LOST" ? Math.min(ended, stopped) : ended, name.title);
    const result = outcome === "LOST" ? "abandoned" : outcome.toLowerCase();
    label(outcome, ended, why ? `${result}: ${why}` : result);
    if (outcome === "LOST" && stopped !== ended) label(outcome, stopped, finished ? "agent finished" : "agent stopped");
    if (outcome === "LOST" && stopped < ended) shape("unnoticed", stopped, ended, "the agent has stopped, but the borrower does not know yet");
    if (outcome === "LOST" && stopped > ended) shape("abandoned", ended, stopped, "the attempt is abandoned, but its agent is still running");
    for (const [index, kind, words] of steps) shape(kind, records[index][0], null, words, index);
    const ofKind = (kind) => steps.filter((step) => step[1] === kind), checkpoints = ofKind("checkpoint");
    const named = [...ofKind("effect"), ...new Set([checkpoints.at(-1), checkpoints[0]].filter(Boolean))];
    for (const [index, kind, words] of named) label(kind, records[index][0], words);
    return { row, name, shapes, texts };
  }

  /* Position the attempts for the current view. Labels that would overlap are stacked in up to LABEL_ROWS rows. */
  function placeTasks() {
    const right = view.width - PAD;
    for (const { row, name, shapes, texts } of attempts) {
      pen.font = `bold ${FONT}`;
      name.textContent = fitting(name.title, GUTTER - 16);
      for (const { from, until, node } of shapes) {
        const left = Math.max(GUTTER, xOf(from));
        node.hidden = (until ?? from) < view.from || from > view.until;
        node.style.left = `${left}px`;
        if (until !== null) node.style.width = `${Math.max(2, Math.min(right, xOf(until)) - left)}px`;
      }
      const taken = [];
      for (const { at, until, words, node } of texts) {
        node.hidden = true;
        if (until < view.from || at > view.until) continue;
        pen.font = node.className === "effect" ? `bold ${FONT}` : FONT;
        const shown = fitting(words, Math.min(420, right - GUTTER - 10)), width = pen.measureText(shown).width + 10;
        const left = Math.max(GUTTER, Math.min(xOf(at) - 3, right - width));
        const box = Array.from({ length: LABEL_ROWS }, (_, line) => ({ left, width, top: BAR + line * CAPTION }))
          .find((one) => !taken.some((other) => overlap(one, other)));
        if (!box) continue;
        taken.push(box);
        Object.assign(node, { hidden: false, textContent: shown });
        Object.assign(node.style, { left: `${left}px`, top: `${box.top}px` });
      }
      row.style.height = `${Math.max(BAR, ...taken.map((box) => box.top + CAPTION)) + 2}px`;
    }
  }

  // pointer, keyboard and tooltips

  function distance(hit, x, y) {
    if (hit.kind === "mark") return Math.hypot(hit.x - x, hit.y - y) - 4;
    if (hit.kind === "box") {
      const inside = x >= hit.left && x <= hit.left + hit.width && y >= hit.top && y <= hit.top + hit.height;
      return inside ? 0 : Infinity;
    }
    const [x1, y1, x2, y2] = hit.line, dx = x2 - x1, dy = y2 - y1;
    const along = Math.min(1, Math.max(0, ((x - x1) * dx + (y - y1) * dy) / (dx * dx + dy * dy || 1)));
    return Math.hypot(x1 + along * dx - x, y1 + along * dy - y);
  }
  function nearest(x, y) {
    let best = null, least = NEAR;
    for (const hit of hits) {
      const far = distance(hit, x, y);
      if (far < least) { least = far; best = hit; }
    }
    return best;
  }

  function fact(name, value) {
    return element("div", {}, element("dt", { textContent: name }), element("dd", { textContent: String(value ?? "–") }));
  }
  function described(index) {
    const record = records[index];
    const list = element("dl", {}, fact("at", `${seconds(record[0], 6)} s`), fact("host", hosts[record[1]] ?? "the world"),
      fact("record", kindOf(record)));
    data.fields[record[2]].forEach((name, place) => list.append(fact(name, text(record[3 + place]))));
    return list;
  }

  function point(event) {
    const box = canvas.getBoundingClientRect(), x = event.clientX - box.left, y = event.clientY - box.top;
    pointed = nearest(x, y);
    const tip = by("tip");
    tip.hidden = !pointed;
    if (pointed) {
      tip.replaceChildren(...pointed.records.map(described));
      tip.style.left = `${Math.max(0, Math.min(x + 14, view.width - tip.offsetWidth - 6))}px`;
      tip.style.top = `${Math.max(0, Math.min(y + 14, view.height - tip.offsetHeight - 6))}px`;
    }
    ask();
  }
  function pin(indexes) {
    pinned = indexes.length ? { records: indexes } : null;
    const none = element("p", { className: "dim", textContent: "Hover over an arrow or a marker to see its details. Click to pin them here." });
    const steps = element("div", { className: "line" });
    if (pinned) {
      steps.append(
        element("button", { type: "button", textContent: "← previous record", onclick: () => step(indexes[0] - 1) }),
        element("button", { type: "button", textContent: "next record →", onclick: () => step(indexes.at(-1) + 1) }),
      );
    }
    by("pinned").replaceChildren(element("h2", { textContent: "Record" }), ...(pinned ? indexes.map(described) : [none]), steps);
    ask();
  }
  function step(index) {
    if (!records[index]) return;
    if (records[index][0] < view.from || records[index][0] > view.until) jump(records[index][0]);
    pin([index]);
  }

  let drag = null;
  canvas.addEventListener("pointerdown", (event) => {
    drag = { x: event.clientX, y: event.clientY, far: 0 };
    canvas.setPointerCapture(event.pointerId);
  });
  canvas.addEventListener("pointermove", (event) => {
    if (!drag) { point(event); return; }
    const dx = event.clientX - drag.x, dy = event.clientY - drag.y;
    drag = { x: event.clientX, y: event.clientY, far: drag.far + Math.abs(dx) + Math.abs(dy) };
    canvas.classList.add("dragging");
    show(view.from - dx / scale(), view.until - dx / scale());
    scroll(-dy);
  });
  canvas.addEventListener("pointerup", (event) => {
    canvas.classList.remove("dragging");
    if (drag && drag.far < 4) { point(event); pin(pointed ? pointed.records : []); }
    drag = null;
  });
  canvas.addEventListener("pointerleave", () => { pointed = null; by("tip").hidden = true; ask(); });
  canvas.addEventListener("wheel", (event) => {
    event.preventDefault();
    if (event.shiftKey) scroll(event.deltaY || event.deltaX);
    else if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) move(event.deltaX / view.width);
    else zoom(Math.exp(event.deltaY * 0.0015), atOf(event.clientX - canvas.getBoundingClientRect().left));
  }, { passive: false });
  const KEYS = {
    "+": () => zoom(0.6), "=": () => zoom(0.6), "-": () => zoom(1 / 0.6), "0": () => show(0, END),
    ArrowLeft: () => move(-0.2), ArrowRight: () => move(0.2), ArrowUp: () => scroll(-60), ArrowDown: () => scroll(60),
    Escape: () => pin([]),
  };
  canvas.addEventListener("keydown", (event) => {
    const act = KEYS[event.key];
    if (act && !event.ctrlKey && !event.metaKey) { event.preventDefault(); act(); }
  });
  const BUTTONS = { in: () => zoom(0.6), out: () => zoom(1 / 0.6), all: () => show(-END * 0.02, END * 1.02), earlier: () => move(-0.4), later: () => move(0.4) };
  for (const [id, act] of Object.entries(BUTTONS)) by(id).addEventListener("click", act);

  // the filters, event list, legend and header

  function choices(id, counts, hidden, swatch) {
    for (const [name, count] of counts) {
      const box = element("input", { type: "checkbox", checked: !hidden.has(name) });
      box.addEventListener("change", () => { if (box.checked) hidden.delete(name); else hidden.add(name); ask(); });
      const colour = element("i", { className: "swatch" });
      colour.style.background = swatch(name);
      by(id).append(element("label", {}, box, colour, name, element("span", { className: "count", textContent: count })));
    }
  }

  function story() {
    const MOST = 2000, told = new Set(["fault", "state", "violation"]);
    const items = [...milestones];
    records.forEach((record, index) => {
      if (!told.has(kindOf(record))) return;
      const words = [hosts[record[1]], ...record.slice(3).map(text)].filter((word) => word && !GENERIC.has(word)).join(" · ");
      items.push({ index, kind: kindOf(record), words });
    });
    items.sort((a, b) => a.index - b.index);
    for (const { index, kind, words, from, until } of items.slice(0, MOST)) {
      const at = records[index][0];
      const button = element("button", { type: "button", className: kind },
        element("time", { textContent: `${seconds(at, 2)} s` }), element("span", { textContent: words }));
      button.addEventListener("click", () => {
        const margin = Math.max((until - from) / 5, 5000);
        if (until > from) show(from - margin, until + margin); else jump(at);
        pin([index]);
      });
      by("story").append(element("li", {}, button));
    }
    if (ZERO) by("story").children[items.findIndex(({ index }) => records[index][0] >= ZERO)]?.scrollIntoView();
    if (items.length > MOST) by("story").append(element("li", { textContent: `and ${items.length - MOST} more` }));
  }

  function legend() {
    const svg = (inner) => {
      const drawing = document.createElementNS("http://www.w3.org/2000/svg", "svg");
      for (const [name, attributes] of inner) {
        const part = document.createElementNS("http://www.w3.org/2000/svg", name);
        for (const [key, value] of Object.entries(attributes)) part.setAttribute(key, value);
        drawing.append(part);
      }
      return drawing;
    };
    const line = (dash) => ["line", { x1: 1, y1: 6, x2: 27, y2: 6, stroke: "currentColor", "stroke-width": 1.5, "stroke-dasharray": dash }];
    const shape = (points, colour) => ["polygon", { points, fill: colour }];
    const box = (colour) => ["rect", { x: 3, y: 1, width: 26, height: 10, fill: colour, opacity: 0.3 }];
    const rows = [
      [[line("0"), shape("27,2 34,6 27,10", "currentColor")], "message"],
      [[line("5 3"), shape("27,2 34,6 27,10", "currentColor")], "gossip hop"],
      [[["path", { d: "M2 6H16M12 2l8 8M20 2l-8 8", stroke: "var(--bad)", fill: "none", "stroke-width": 1.5 }]], "lost"],
      [[["path", { d: "M2 6H14", stroke: "var(--bad)" }], ["circle", { cx: 18, cy: 6, r: 3.5, stroke: "var(--bad)", fill: "none" }]], "never arrived"],
      [[box("var(--bad)")], "process down"],
      [[box("var(--warm)")], "paused, or ongoing fault"],
      [[["rect", { x: 1, y: 1, width: 15, height: 10, fill: "var(--warm)", opacity: 0.35 }], ["rect", { x: 18, y: 1, width: 15, height: 10, fill: "var(--focus)", opacity: 0.35 }]], "the two sides of a fault"],
      [[shape("11,0 23,0 17,11", "var(--warm)")], "fault"],
      [[shape("12,0 22,6 12,12", "var(--focus)")], "started, resumed"],
      [[shape("17,0 23,6 17,12 11,6", "currentColor")], "user command completed"],
      [[shape("17,0 19,4 24,4 20,7 22,12 17,9 12,12 14,7 10,4 15,4", "var(--bad)")], "violation"],
    ];
    if (attempts.length) rows.push(
      [[["circle", { cx: 17, cy: 6, r: 4, fill: "var(--ink)" }]], "checkpoint"],
      [[shape("17,0 23,6 17,12 11,6", "var(--ink)")], "once-only action (in a task)"],
    );
    const used = new Set(colourOf.values());
    for (const [job, , colour] of JOBS.filter((row) => used.has(row[2])))
      by("jobs").append(element("span", {}, svg([["rect", { x: 8, y: 4, width: 26, height: 4, fill: colour }]]), job));
    for (const [drawing, words] of rows) by("legend").append(element("span", {}, svg(drawing), words));
  }

  function header() {
    const broken = violations.length > 0;
    by("title").textContent = data.title;
    if (data.began) { // the traces of a user's own nodes have no scenario, and no verdict
      const facts = { began: data.began, "real time": `${seconds(data.end, 2)} s`, records: records.length };
      for (const [name, value] of Object.entries(facts)) by("facts").append(fact(name, value));
      by("verdict").remove();
      by("command").parentElement.remove();
      return;
    }
    const isTest = violations.every((mark) => valueOf(records[mark.index], "checker") === "test");
    const [className, textContent] = broken ? ["broken", isTest ? "the test failed" : "failed: an invariant was violated"]
      : data.inconclusive.length ? ["inconclusive", "inconclusive: part of the scenario was not tested"]
      : ["held", "passed: no invariant was violated"];
    Object.assign(by("verdict"), { className, textContent });
    const reasons = broken ? violations.map((mark) => valueOf(records[mark.index], "what")) : data.inconclusive;
    by("reasons").append(...reasons.slice(0, 20).map((reason) => element("li", { textContent: reason })));
    for (const mark of violations.slice(0, 20)) {
      const words = `go to ${valueOf(records[mark.index], "checker")} at ${seconds(mark.at, 2)} s`;
      const button = element("button", { type: "button", textContent: words, title: String(valueOf(records[mark.index], "what")) });
      button.addEventListener("click", () => { jump(mark.at); pin([mark.index]); });
      by("violations").append(button);
    }
    const facts = { scenario: data.scenario, seed: data.seed, swarms: data.swarms };
    facts[data.ground ? "real time" : "virtual time"] = `${seconds(data.end, 2)} s`;
    facts.records = records.length;
    if (data.ground) facts.network = data.ground; else facts.digest = data.digest;
    if (data.canary) facts["injected bug"] = data.canary;
    if (data.left_out) facts["earlier records omitted"] = data.left_out;
    for (const [name, value] of Object.entries(facts)) by("facts").append(fact(name, value));
    by("command").textContent = data.command;
    by("copy").addEventListener("click", async () => {
      try { await navigator.clipboard.writeText(data.command); by("copy").textContent = "copied"; }
      catch { getSelection().selectAllChildren(by("command")); }
    });
  }

  header();
  choices("types", typeCounts, off.types, (type) => colourOf.get(type));
  choices("kinds", kindCounts, off.kinds, (kind) => `var(--${INKS[kind]})`);
  story();
  legend();
  by("types-summary").textContent = `messages (${typeCounts.length} types)`;
  if (violations.length) pin([violations[0].index]);
  new ResizeObserver(() => requestAnimationFrame(measure)).observe(by("picture"));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", measure);
  show(ZERO - (END - ZERO) * 0.02, END + (END - ZERO) * 0.02);
  measure();
})();
