// Runs the status page's script against the admin address in the first argument, and prints the page as JSON: the text
// of each element by its ID, and the level of the verdict. The DOM is a stub that knows only the elements of the real
// page and cannot parse markup, so the script fails here if it inserts anything as HTML.
"use strict";

const vm = require("node:vm");

class Element {
  attributes = {};
  children = [];
  hidden = false;
  tBodies = [this];

  constructor() { Object.seal(this); }
  setAttribute(name, value) { this.attributes[name] = value; }
  append(...children) { this.children.push(...children); }
  replaceChildren(...children) { this.children = children; }
  toString() { return this.children.map(String).join("|"); }
}

async function main() {
  const get = (path) => fetch(`http://${process.argv[2]}/${path}`);
  const [html, script] = await Promise.all(["", "page.js"].map(async (path) => (await get(path)).text()));
  const elements = new Map([...html.matchAll(/ id="([^"]+)"/g)].map(([, id]) => [id, new Element()]));
  const create = () => new Element();
  const document = { body: create(), createElement: create, createElementNS: create, getElementById: (id) => elements.get(id) };
  // The script sets its timer once it has rendered the page.
  await new Promise((rendered) => vm.runInNewContext(script, { document, AbortSignal, fetch: get, setTimeout: () => rendered() }));
  const texts = Object.fromEntries([...elements].map(([id, element]) => [id, String(element)]));
  process.stdout.write(JSON.stringify({ ...texts, level: elements.get("status").attributes["data-level"] }), () => process.exit());
}

main();
