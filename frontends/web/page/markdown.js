// Shows Markdown. The web server parses it into a tree, and this builds an element for each node.

import { call } from "./api.js";
import { h } from "./dom.js";
import { plain, visible } from "./format.js";

const MAX_TEXTS = 200; // in one request
const MAX_BATCH = 160_000; // characters: as JSON they fit into a request. A longer text is shown as it is.

/** Returns a map from each text to its tree. Only texts that are not in the map `known` go to the server. */
export async function parsed(texts, known = new Map()) {
    const trees = new Map(texts.map((text) => [text, known.get(text)]));
    const fresh = [...trees.keys()].filter((text) => !trees.get(text) && text.length <= MAX_BATCH);
    for (const batch of batches(fresh)) {
        const { documents } = await call("markdown", { texts: batch.map((text) => plain(text).toWellFormed()) });
        batch.forEach((text, index) => trees.set(text, documents[index]));
    }
    return trees;
}

/** Returns a map with one text and its tree, in which no word of the source is hidden. */
export async function parsedCompletely(text) {
    const { documents } = await call("markdown", { texts: [text.toWellFormed()], complete: true });
    return new Map([[text, documents[0]]]);
}

export function markdown(text, trees) {
    return h("div.markdown", {}, (trees.get(text) ?? [["pre", {}, plain(text)]]).map(node));
}

function node(tree) {
    if (typeof tree === "string") return visible(tree);
    const [tag, attributes, ...children] = tree;
    const element = h(tag, attributes, children.map(node));
    if (tag === "table") return h("div.scroll", { tabindex: 0 }, element);
    return tag === "pre" ? h("div.code", {}, element, copyButton()) : element;
}

/** Returns a button that copies a code block as it is shown, with hidden characters escaped. */
function copyButton() {
    const onclick = async ({ target }) => {
        await navigator.clipboard.writeText(target.previousSibling.textContent);
        target.textContent = "Copied";
    };
    return h("button.copy", { type: "button", onclick }, "Copy");
}

function* batches(texts) {
    let [batch, size] = [[], 0];
    for (const text of texts) {
        if (batch.length === MAX_TEXTS || size + text.length > MAX_BATCH) {
            yield batch;
            [batch, size] = [[], 0];
        }
        batch.push(text);
        size += text.length;
    }
    if (batch.length) yield batch;
}
