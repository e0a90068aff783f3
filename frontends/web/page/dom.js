// Builds and updates the document. Strings only ever become text nodes or attribute values, never markup.
// Their control characters are spelled out, because most text comes from agents or other swarms.

import { visible } from "./format.js";

/** Creates an HTML element: `h("a.button", {href}, "Open")`. Children that are null or false are left out. */
export const h = builder("http://www.w3.org/1999/xhtml");

/** Creates an SVG element in the same way. */
export const svg = builder("http://www.w3.org/2000/svg");

const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onkeydown"];
const NEAR_PX = 40;

function builder(namespace) {
    return (selector, attributes = {}, ...children) => {
        const [tag, ...classes] = selector.split(".");
        const element = document.createElementNS(namespace, tag);
        for (const [name, value] of Object.entries(attributes)) {
            if (!present(value)) continue;
            if (name === "class") classes.push(value);
            else if (name === "style")
                Object.assign(element.style, value); // the CSP forbids style attributes
            else if (name === "key" || HANDLERS.includes(name)) element[name] = value;
            else element.setAttribute(name, value === true ? "" : name === "title" ? shown(value) : value);
        }
        if (classes.length) element.setAttribute("class", classes.join(" "));
        for (const child of children.flat(Infinity).filter(present)) element.append(shown(child));
        return element;
    };
}

const shown = (value) => (typeof value === "string" ? visible(value) : value);
const present = (value) => value !== null && value !== undefined && value !== false;

/** Creates an element. Skips its children if the document already has this `version`, unless `version` is false. */
export function cached(selector, id, version, children) {
    const same = version && document.getElementById(id)?.version === version;
    return Object.assign(h(selector, { id, key: id }, !same && children()), { version });
}

/**
 * Renders `children` into `parent`. It changes only what differs, so focus, selection, input and scrolling survive.
 * An element with `data-follow` stays scrolled to its end until the reader scrolls up.
 */
export function render(parent, ...children) {
    const following = () => [...parent.querySelectorAll("[data-follow]")];
    const left = following().filter((one) => one.scrollHeight - one.scrollTop - one.clientHeight > NEAR_PX);
    patchChildren(parent, h("div", {}, children));
    for (const one of following()) if (!left.includes(one)) one.scrollTop = one.scrollHeight;
}

function patchChildren(parent, wanted) {
    const old = new Map(identified(parent));
    const fresh = new Map(identified(wanted));
    for (const [identity, node] of old) if (!fresh.has(identity)) node.remove();
    let next = parent.firstChild;
    for (const [identity, model] of fresh) {
        const node = old.get(identity) ?? model;
        if (node !== model) patch(node, model);
        if (node === next) next = next.nextSibling;
        else parent.insertBefore(node, next);
    }
}

/** Returns `[identity, node]` for each child. The identity is its tag, its `key`, and a count among equals. */
function identified(parent) {
    const counts = new Map();
    return [...parent.childNodes].map((node) => {
        const kind = `${node.nodeName} ${node.key ?? ""}`;
        counts.set(kind, (counts.get(kind) ?? 0) + 1);
        return [`${counts.get(kind)} ${kind}`, node];
    });
}

function patch(node, model) {
    if (node.nodeType === Node.TEXT_NODE) {
        if (node.data !== model.data) node.data = model.data;
        return;
    }
    if (model.version && model.version === node.version) return;
    node.version = model.version;
    for (const name of new Set([...node.getAttributeNames(), ...model.getAttributeNames()])) {
        const value = model.getAttribute(name);
        if (name === "open" || value === node.getAttribute(name)) continue; // the reader opens and closes <details>
        if (name === "style") node.style.cssText = model.style.cssText;
        else if (value === null) node.removeAttribute(name);
        else node.setAttribute(name, value);
    }
    for (const name of HANDLERS) node[name] = model[name];
    patchChildren(node, model);
}
