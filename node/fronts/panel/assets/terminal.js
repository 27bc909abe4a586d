// A terminal: renders the output of a replica's shell like xterm, and sends the user's input. Both directions carry
// frames of Dunlin's API: one byte for the kind, four for the length, then the content.
"use strict";

const [INPUT, RESIZE, STARTED, OUTPUT, ERROR, EXIT, FAILED] = [2, 4, 6, 7, 8, 9, 10];
const MAX_FRAME = 64 * 1024;
const MAX_HISTORY = 2_000;
const LINES = "j┘k┐l┌m└n┼q─t├u┤v┴w┬x│a▒`◆";

// ---- The screen: rows of cells, changed by characters and escape sequences.

const PLAIN = "";

class Screen {
  constructor(rows, columns, reply) {
    this.reply = reply;
    this.resize(rows, columns);
    this.reset();
  }

  reset() {
    this.x = this.y = 0;
    this.style = PLAIN;
    this.sgr = {};
    this.top = 0;
    this.bottom = this.rows - 1;
    this.wraps = this.shows = true;
    this.pending = this.keys = this.pastes = this.draws = false;
    this.other = null;
    this.saved = { x: 0, y: 0, sgr: {} };
    this.cells = Array.from({ length: this.rows }, () => this.blank());
    this.gone = [];
    this.state = this.ground;
  }

  blank() {
    return Array.from({ length: this.columns }, () => [" ", PLAIN]);
  }

  resize(rows, columns) {
    const before = this.cells;
    [this.rows, this.columns] = [rows, columns];
    this.top = 0;
    this.bottom = rows - 1;
    if (!before) return;
    // Drop rows from the top only as far as needed to keep the cursor on screen.
    const drop = Math.max(0, this.y + 1 - rows);
    this.gone.push(...before.slice(0, drop));
    this.cells = Array.from({ length: rows }, (_, y) => {
      const old = before[y + drop] ?? [];
      return this.blank().map((cell, x) => old[x] ?? cell);
    });
    this.y -= drop;
    this.x = Math.min(this.x, columns - 1);
    this.other = null;
  }

  write(text) {
    for (const c of text) this.state(c);
  }

  ground(c) {
    const code = c.codePointAt(0);
    if (code >= 32 && code !== 127) return this.put(c);
    this.control(c);
  }

  control(c) {
    if (c === "\x1b") {
      this.words = "";
      this.state = this.escape;
    } else if (c === "\r") this.move(this.y, 0);
    else if (c === "\n" || c === "\v" || c === "\f") this.feed();
    else if (c === "\b") this.move(this.y, this.x - 1);
    else if (c === "\t") this.move(this.y, Math.min(this.columns - 1, (this.x | 7) + 1));
  }

  put(c) {
    // A combining mark belongs to the character before it.
    if (/^\p{M}$|\u200d|\ufe0f/u.test(c)) {
      if (this.x > 0) this.cells[this.y][this.x - 1][0] += c;
      return;
    }
    if (this.draws) c = LINES[LINES.indexOf(c) + 1] && "jklmnqtuvwxa`".includes(c) ? LINES[LINES.indexOf(c) + 1] : c;
    const width = /^[\u1100-\u115f\u2e80-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff00-\uff60]$|^\p{Emoji_Presentation}$/u.test(c) ? 2 : 1;
    if (this.pending || this.x + width > this.columns) {
      if (this.wraps) {
        this.x = 0;
        this.feed();
      } else this.x = this.columns - width;
      this.pending = false;
    }
    const row = this.cells[this.y];
    row[this.x] = [c, this.style];
    if (width === 2) row[this.x + 1] = ["", this.style];
    this.x += width;
    // Wrap only at the next character, because programs write into the last column.
    if (this.x >= this.columns) {
      this.x = this.columns - 1;
      this.pending = true;
    }
  }

  move(y, x) {
    this.y = Math.max(0, Math.min(this.rows - 1, y));
    this.x = Math.max(0, Math.min(this.columns - 1, x));
    this.pending = false;
  }

  feed() {
    if (this.y === this.bottom) this.scroll(1);
    else this.move(this.y + 1, this.x);
  }

  // Scrolls the region from `top` on: up, or down for a negative count.
  scroll(count, top = this.top) {
    for (let n = Math.min(Math.abs(count), this.rows); n > 0; n--) {
      if (count > 0) {
        const [row] = this.cells.splice(top, 1);
        if (top === 0 && !this.other) this.gone.push(row);
        this.cells.splice(this.bottom, 0, this.blank());
      } else {
        this.cells.splice(this.bottom, 1);
        this.cells.splice(top, 0, this.blank());
      }
    }
  }

  escape(c) {
    this.state = this.ground;
    if (c === "[") this.state = this.sequence;
    else if ("]P_^X".includes(c)) this.state = this.text;
    else if ("()*+".includes(c)) this.state = (set) => ((this.draws = set === "0"), (this.state = this.ground));
    else if (c === "7") this.save();
    else if (c === "8") this.restore();
    else if (c === "D") this.feed();
    else if (c === "E") (this.x = 0), this.feed();
    else if (c === "M") this.y === this.top ? this.scroll(-1) : this.move(this.y - 1, this.x);
    else if (c === "c") this.reset();
  }

  // Skips string sequences, such as window titles and links.
  text(c) {
    if (c === "\x07" || c === "\x9c") this.state = this.ground;
    else if (c === "\x1b") this.state = () => (this.state = this.ground);
  }

  sequence(c) {
    if (c < "@" || c > "~") {
      if (c < " ") this.control(c);
      else if (this.words.length < 200) this.words += c;
      return;
    }
    this.state = this.ground;
    const mark = /^[?>=!]/.test(this.words) ? this.words[0] : "";
    const numbers = this.words.slice(mark.length).split(/[;:]/).map((n) => parseInt(n, 10) || 0);
    if (mark === "?" && "hl".includes(c)) numbers.forEach((mode) => this.mode(mode, c === "h"));
    else if (!mark) this.act(c, numbers, Math.max(1, Math.min(numbers[0], 10_000)));
  }

  act(c, numbers, n) {
    const row = this.cells[this.y];
    const blank = () => [" ", PLAIN];
    const { x, y } = this;
    if (c === "A") this.move(y - n, x);
    else if (c === "B" || c === "e") this.move(y + n, x);
    else if (c === "C" || c === "a") this.move(y, x + n);
    else if (c === "D") this.move(y, x - n);
    else if (c === "E") this.move(y + n, 0);
    else if (c === "F") this.move(y - n, 0);
    else if (c === "G" || c === "`") this.move(y, n - 1);
    else if (c === "d") this.move(n - 1, x);
    else if (c === "H" || c === "f") this.move(n - 1, (numbers[1] || 1) - 1);
    else if (c === "J") this.erase(numbers[0]);
    else if (c === "K") this.clear(y, numbers[0] ? 0 : x, numbers[0] === 1 ? x + 1 : this.columns);
    else if (c === "L") this.scroll(-n, y);
    else if (c === "M") this.scroll(n, y);
    else if (c === "S") this.scroll(n);
    else if (c === "T") this.scroll(-n);
    else if (c === "X") this.clear(y, x, x + n);
    else if (c === "P") row.splice(x, n), row.push(...Array.from({ length: this.columns - row.length }, blank));
    else if (c === "@") row.splice(x, 0, ...Array.from({ length: Math.min(n, this.columns) }, blank)), (row.length = this.columns);
    else if (c === "r") this.region(n - 1, (numbers[1] || this.rows) - 1);
    else if (c === "s") this.save();
    else if (c === "u") this.restore();
    else if (c === "m") this.color(numbers);
    else if (c === "n" && numbers[0] === 6) this.reply(`\x1b[${y + 1};${x + 1}R`);
    else if (c === "c") this.reply("\x1b[?1;2c");
  }

  region(top, bottom) {
    if (top >= bottom || bottom >= this.rows) [top, bottom] = [0, this.rows - 1];
    [this.top, this.bottom] = [top, bottom];
    this.move(0, 0);
  }

  clear(y, from, to) {
    for (let x = from; x < Math.min(to, this.columns); x++) this.cells[y][x] = [" ", PLAIN];
  }

  erase(what) {
    if (what === 0) this.clear(this.y, this.x, this.columns);
    if (what === 1) this.clear(this.y, 0, this.x + 1);
    for (let y = 0; y < this.rows; y++) {
      if (what >= 2 || (what === 0 && y > this.y) || (what === 1 && y < this.y)) this.clear(y, 0, this.columns);
    }
  }

  save() {
    this.saved = { x: this.x, y: this.y, sgr: { ...this.sgr } };
  }

  restore() {
    this.move(this.saved.y, this.saved.x);
    this.sgr = { ...this.saved.sgr };
    this.style = styled(this.sgr);
  }

  mode(mode, on) {
    if (mode === 1) this.keys = on;
    else if (mode === 7) this.wraps = on;
    else if (mode === 25) this.shows = on;
    else if (mode === 2004) this.pastes = on;
    else if ([47, 1047, 1049].includes(mode) && on !== Boolean(this.other)) {
      // Full-screen programs get the alternate screen.
      if (on) {
        this.save();
        this.other = this.cells;
        this.cells = Array.from({ length: this.rows }, () => this.blank());
      } else {
        this.cells = this.other;
        this.other = null;
        this.restore();
      }
    }
  }

  color(numbers) {
    const now = this.sgr;
    for (let at = 0; at < numbers.length; at++) {
      const n = numbers[at];
      if (n === 0) for (const name in now) delete now[name];
      else if (n === 1) now.bold = true;
      else if (n === 2) now.dim = true;
      else if (n === 3) now.italic = true;
      else if (n === 4) now.under = true;
      else if (n === 7) now.turned = true;
      else if (n === 22) now.bold = now.dim = false;
      else if (n === 23) now.italic = false;
      else if (n === 24) now.under = false;
      else if (n === 27) now.turned = false;
      else if (n >= 30 && n <= 37) now.ink = n - 30;
      else if (n >= 90 && n <= 97) now.ink = n - 82;
      else if (n >= 40 && n <= 47) now.paper = n - 40;
      else if (n >= 100 && n <= 107) now.paper = n - 92;
      else if (n === 39) delete now.ink;
      else if (n === 49) delete now.paper;
      else if (n === 38 || n === 48) {
        // Map 256-colour and true-colour values to the nearest of the sixteen basic colours.
        const [kind, a, b, c] = numbers.slice(at + 1);
        now[n === 38 ? "ink" : "paper"] = kind === 5 ? nearest(a) : mixed(a, b, c);
        at += kind === 5 ? 2 : 4;
      }
    }
    this.style = styled(now);
  }
}

function mixed(red, green, blue) {
  const most = Math.max(red, green, blue);
  const bit = (part, value) => (part > most / 2 && part > 40 ? value : 0);
  return bit(red, 1) + bit(green, 2) + bit(blue, 4) + (most > 180 ? 8 : 0);
}

function nearest(n) {
  if (n < 16) return n;
  if (n > 231) return n < 238 ? 0 : n < 246 ? 8 : 7;
  const part = (by) => (Math.floor((n - 16) / by) % 6) * 51;
  return mixed(part(36), part(6), part(1));
}

function styled(sgr) {
  const names = ["bold", "dim", "italic", "under", "turned"].filter((name) => sgr[name]);
  if (sgr.ink !== undefined) names.push("i" + sgr.ink);
  if (sgr.paper !== undefined) names.push("p" + sgr.paper);
  return names.join(" ");
}

// ---- The page: draws rows that have changed, and reads the keyboard.

const place = document.getElementById("terminal");
const state = document.getElementById("shell-state");
const view = place.appendChild(document.createElement("div"));
const past = view.appendChild(document.createElement("div"));
const now = view.appendChild(document.createElement("div"));
const field = place.appendChild(document.createElement("textarea"));
view.className = "screen";
view.tabIndex = 0;
view.setAttribute("role", "log");
view.setAttribute("aria-label", "What the shell prints");
field.className = "keys";
field.setAttribute("aria-label", "Type to the shell. Shift and Tab leave it");
for (const name of ["autocapitalize", "autocomplete", "autocorrect"]) field.setAttribute(name, "off");
field.spellcheck = false;

function size() {
  const line = now.appendChild(document.createElement("div"));
  const probe = line.appendChild(document.createElement("span"));
  probe.textContent = "m".repeat(50);
  const [width, height] = [probe.getBoundingClientRect().width / 50, line.getBoundingClientRect().height];
  line.remove();
  const { paddingLeft, paddingTop, maxHeight } = getComputedStyle(view);
  const rows = Math.floor((parseFloat(maxHeight) - 2 * parseFloat(paddingTop)) / height);
  const columns = Math.floor((view.clientWidth - 2 * parseFloat(paddingLeft)) / width);
  return [Math.max(8, Math.min(100, rows || 24)), Math.max(20, Math.min(400, columns || 80))];
}

const screen = new Screen(...size(), (text) => type(text));

function draw(row, cursor) {
  const line = document.createElement("div");
  let last = row.length;
  while (last > 0 && row[last - 1][0] === " " && row[last - 1][1] === PLAIN && last - 1 !== cursor) last--;
  for (let x = 0; x < last; ) {
    const style = row[x][1];
    const from = x;
    let text = "";
    do text += row[x++][0];
    while (x < last && row[x][1] === style && x !== cursor && x - 1 !== cursor);
    const names = [style, from === cursor ? "cursor" : ""].join(" ").trim();
    if (!names) line.append(text);
    else line.appendChild(Object.assign(document.createElement("span"), { className: names, textContent: text }));
  }
  return line;
}

let waits = false;
function paint() {
  if (waits) return;
  waits = true;
  requestAnimationFrame(() => {
    waits = false;
    const atEnd = view.scrollHeight - view.scrollTop - view.clientHeight < 40;
    past.append(...screen.gone.splice(0).map((row) => draw(row, -1)));
    while (past.childElementCount > MAX_HISTORY) past.firstElementChild.remove();
    screen.cells.forEach((row, y) => {
      const line = draw(row, screen.shows && y === screen.y ? screen.x : -1);
      const old = now.children[y];
      if (!old) now.append(line);
      else if (!old.isEqualNode(line)) old.replaceWith(line);
    });
    while (now.childElementCount > screen.rows) now.lastElementChild.remove();
    if (atEnd) view.scrollTop = view.scrollHeight;
  });
}

const KEYS = { Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Delete: "\x1b[3~", Insert: "\x1b[2~", PageUp: "\x1b[5~", PageDown: "\x1b[6~" };
const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };

field.addEventListener("keydown", (event) => {
  if (event.isComposing || event.metaKey || (event.key === "Tab" && event.shiftKey)) return;
  let text = KEYS[event.key];
  if (ARROWS[event.key]) text = (screen.keys ? "\x1bO" : "\x1b[") + ARROWS[event.key];
  if (event.ctrlKey && !event.shiftKey && /^[a-z@[\\\]^_ ]$/i.test(event.key)) {
    // Let the browser copy selected text.
    if (event.key === "c" && String(getSelection())) return;
    if (event.key === "v") return;
    text = String.fromCharCode(event.key.toUpperCase().charCodeAt(0) & 31);
  }
  if (event.altKey && !event.ctrlKey && event.key.length === 1) text = "\x1b" + event.key;
  if (text === undefined) return;
  event.preventDefault();
  type(text);
});
field.addEventListener("input", (event) => {
  if (event.isComposing) return;
  const text = field.value.replace(/\n/g, "\r");
  field.value = "";
  type(event.inputType === "insertFromPaste" && screen.pastes ? `\x1b[200~${text}\x1b[201~` : text);
});
field.addEventListener("compositionend", () => {
  type(field.value);
  field.value = "";
});
place.addEventListener("mouseup", () => String(getSelection()) || field.focus());

// ---- The connection.

let shell = null;
let waiting = [];
let sending = false;

function frame(kind, content) {
  const bytes = new Uint8Array(5 + content.length);
  bytes[0] = kind;
  new DataView(bytes.buffer).setUint32(1, content.length);
  bytes.set(content, 5);
  return bytes;
}

function type(text) {
  const bytes = new TextEncoder().encode(text);
  for (let at = 0; at < bytes.length; at += MAX_FRAME) waiting.push(frame(INPUT, bytes.subarray(at, at + MAX_FRAME)));
  send();
}

// One request at a time keeps the input in order. Input typed in the meantime goes with the next request.
async function send() {
  if (sending || !shell || !waiting.length) return;
  sending = true;
  const body = new Blob(waiting.splice(0));
  try {
    const headers = { "dunlin-token": place.dataset.token, "content-type": "application/octet-stream" };
    const answer = await fetch("/shells/" + shell, { method: "POST", headers, body });
    if (!answer.ok) end("The shell has ended.");
  } catch {
    end("The connection is lost, and the shell with it.");
  }
  sending = false;
  send();
}

function end(text) {
  if (!place.classList.contains("over")) state.textContent = text + " Load the page again for a new one.";
  place.classList.add("over");
  shell = null;
}

const decoder = new TextDecoder();

function take(kind, content) {
  const json = () => JSON.parse(new TextDecoder().decode(content));
  if (kind === OUTPUT || kind === ERROR) {
    screen.write(decoder.decode(content, { stream: true }));
    paint();
  } else if (kind === STARTED) state.textContent = `It runs on ${json().node_name}.`;
  else if (kind === EXIT) end(`The shell has ended with code ${new DataView(content.buffer, content.byteOffset).getInt32(0)}.`);
  else if (kind === FAILED) end(json().message + ".");
}

async function open() {
  const { token, slot, shell: path } = place.dataset;
  const body = new URLSearchParams({ token, slot, rows: screen.rows, columns: screen.columns });
  const answer = await fetch(path, { method: "POST", body });
  if (!answer.ok) {
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    end(page.querySelector("[role=alert]")?.textContent ?? "The shell cannot be opened.");
    return;
  }
  shell = answer.headers.get("dunlin-shell");
  field.focus();
  send();
  const reader = answer.body.getReader();
  let rest = new Uint8Array();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) break;
    const bytes = new Uint8Array(rest.length + value.length);
    bytes.set(rest);
    bytes.set(value, rest.length);
    rest = bytes;
    while (rest.length >= 5) {
      const length = new DataView(rest.buffer, rest.byteOffset).getUint32(1);
      if (rest.length < 5 + length) break;
      take(rest[0], rest.slice(5, 5 + length));
      rest = rest.subarray(5 + length);
    }
    // The node keeps the connection until its client has read the last frame.
    if (!shell) return reader.cancel();
  }
  end("The shell has ended.");
}

addEventListener("resize", () => {
  const [rows, columns] = size();
  if (rows === screen.rows && columns === screen.columns) return;
  screen.resize(rows, columns);
  waiting.push(frame(RESIZE, new TextEncoder().encode(JSON.stringify({ rows, columns }))));
  send();
  paint();
});

state.textContent = "Opening…";
paint();
open().catch(() => end("The node does not answer."));
