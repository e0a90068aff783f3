// The attempts of a best-of, side by side.

import { size } from "./diff.js";
import { h } from "./dom.js";
import { cost, number, plural, shortId, visible } from "./format.js";
import { badge, card, facts, muted, notice } from "./widgets.js";

const VERDICTS = {
    own_tests: "passed only with its own tests",
    not_run: "could not run",
    unchanged: "changed nothing",
    no_result: "no result",
};

export function comparison({ comparison, check }) {
    if (!comparison?.candidates.length) return null;
    const { candidates, winner, no_sandbox } = comparison;
    const checked = !no_sandbox && check && candidates.some(({ checks }) => checks.length);
    return [
        no_sandbox && notice("warn", "The lenders' check results are unverified.", visible(no_sandbox)),
        card(
            "Comparison",
            checked && muted("checked in your own sandbox: ", h("code", {}, visible(check.command))),
            h(
                "div.candidates",
                {},
                candidates.map((one) => candidate(one, one.task === winner && candidates.length > 1)),
            ),
        ),
    ];
}

function candidate(one, proposed) {
    const link = (id, text) => h("a", { href: `#/tasks/${id}` }, text);
    const more = one.test_files - one.tests.length;
    const tests = [
        visible(one.tests.join(", ")),
        more > 0 && `and ${number(more)} more`,
        one.deleted_tests > 0 && `(${number(one.deleted_tests)} deleted)`,
    ];
    const runs = one.checks.length > 1 ? ["with its tests", "with your tests"] : ["output"];
    const refuted = one.verdict === "failed" && one.lender_says_passed;
    return h(
        "article.panel",
        { key: one.task, class: proposed && "open" },
        h(
            "header",
            {},
            link(one.task, h("strong", {}, [one.type, one.swarm].filter(Boolean).join(" from "))),
            proposed && h("span.count", {}, "proposed"),
        ),
        h("div", {}, badge(VERDICTS[one.verdict] ?? one.verdict)),
        facts({
            Task: h("span.mono", {}, shortId(one.task)),
            Change: one.files > 0 && size(one.files, one),
            "Touched tests": one.files > 0 && (tests.filter(Boolean).join(" ") || "none"),
            Unreadable: one.unreadable_files > 0 && plural(one.unreadable_files, "file"),
            "Est. cost": cost(one),
            Check: one.checks.length > 0 && one.checks.map((id, at) => h("p", {}, link(id, runs[at]))),
        }),
        refuted && h("small.problem", {}, "The lender reported that it passed."),
        one.unreadable?.map((warning) => h("small.problem", {}, `Warning: ${visible(warning)}.`)),
        one.why && h("small.muted", {}, visible(one.why)),
    );
}
