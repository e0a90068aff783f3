// Arranges the steps of a plan in layers by their dependencies. The input must be in topological order.

/** Returns the steps layer by layer. A step is one layer behind the last step that it needs. */
export function layersOf(steps) {
    const ranks = new Map();
    const layers = [];
    for (const step of steps) {
        const rank = step.needs.reduce((most, need) => Math.max(most, (ranks.get(need) ?? -1) + 1), 0);
        ranks.set(step.name, rank);
        (layers[rank] ??= []).push(step);
    }
    return layers;
}

/**
 * Gives each step a `rank`, and an offset `at` across its layer. Returns these `places`, the `edges` between places of
 * neighbouring layers, and the `breadth` of the broadest layer.
 *
 * A dependency that skips a layer gets an empty placeholder in that layer, so that its line crosses no step.
 */
export function arrange(steps, size, gap) {
    const layers = layersOf(steps).map((layer, rank) => layer.map((step) => ({ step, rank, size, from: [] })));
    const paths = new Map(layers.flat().map((place) => [place.step.name, [place]]));
    for (const place of layers.flat()) {
        for (const path of place.step.needs.map((need) => paths.get(need)).filter(Boolean)) {
            const [source] = path;
            for (let rank = source.rank + path.length; rank < place.rank; rank++) {
                path.push({ source: source.step, rank, size: 0, from: [path.at(-1)] });
                layers[rank].push(path.at(-1));
            }
            place.from.push(path[place.rank - source.rank - 1]);
        }
    }
    const breadthOf = (layer) => layer.reduce((total, place) => total + place.size + gap, -gap);
    const breadth = Math.max(...layers.map(breadthOf));
    const pull = ({ from }) => from.reduce((total, one) => total + (one.at + one.size / 2) / from.length, 0);
    for (const layer of layers) {
        let at = (breadth - breadthOf(layer)) / 2;
        for (const place of layer.toSorted((a, b) => pull(a) - pull(b))) {
            place.at = at;
            at += place.size + gap;
        }
    }
    const places = layers.flat();
    return { places, edges: places.flatMap((to) => to.from.map((from) => [from, to])), breadth, depth: layers.length };
}
