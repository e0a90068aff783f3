// Runs at the end of MkDocs' search worker, and wraps its function `search`.
// Readers paste options and messages. lunr would read their "-" and ":" as operators, and it ignores words such as "to".

const searchWords = search;

/** Returns the sections that have the query as it was typed, and then those that have one of its words. */
search = (query) => {
    const phrase = query.trim().toLowerCase();
    const words = phrase.match(/\w+(\.\w+)*/g);
    const ranked = words ? searchWords(words.join(" ")) : [];
    const hasPhrase = ({ title, text }) => `${title} ${text}`.toLowerCase().includes(phrase);
    const found = new Set([...ranked, ...Object.values(documents)].filter(hasPhrase).concat(ranked));
    return [...found].map((section) => ({ ...section, summary: section.text.slice(0, 200) }));
};
