"""The cost of requests, tested on the gateway's real process in front of a scripted model."""

from __future__ import annotations

import json
import random
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
from genai_prices.data_snapshot import get_snapshot

from lending.gateway.billing import Billing, OutputRate
from lending.gateway.failures import failure_of
from lending.gateway.meter import Meter
from lending.gateway.named_prices import named_price
from lending.gateway.prices import Prices, priced
from lending.gateway.requests import Upstream
from lending.gateway.reservations import Size, size_of
from lending.protocol.costs.spending import NO_USAGE, Limits, Quota, Usage
from tests.support.gateways import gateway
from tests.support.outcomes import mentions
from tests.support.processes import patiently
from tests.support.scripted_model import Raw, Say, ScriptedModel, stream_of

MESSAGES = "/v1/messages"
ASK = {"model": "mine", "max_tokens": 64_000, "messages": [{"role": "user", "content": "Hello"}]}
RATES = {  # dollars for a million tokens: fresh input, cache reads, cache writes, output
    "mine": ("3", "0.5", "4", "7"),
    "claude-haiku-4-5": ("1", "0.1", "1.25", "5"),
    "claude-opus-5-5": ("4", "0.2", "5", "20"),
    "gpt-4o": ("2.5", "1.25", "2.5", "10"),
    "gemini-3.1-pro-preview": ("2", "0.2", "2", "12"),
    "gemini-3.1-pro-preview, long": ("4", "0.4", "4", "18"),
}


def micro_usd_of(rates: str, *tokens: int) -> Decimal:
    return sum(Decimal(rate) * count for rate, count in zip(RATES[rates], tokens, strict=True))


def cost_of(model, usage, *, url="http://127.0.0.1", cut_after_s=0, pace=None, **request):
    upstream = Upstream(url=url, headers={}, body=b"", most_tokens=1, hide_usage=False, model=model, **request)
    meter = Meter(3000)
    meter.feed(json.dumps(usage).encode())
    meter.finish()
    billing = Billing(Prices(url, ["mine=3,7,0.5,4"]), pace or OutputRate())
    parts = billing.by_model(upstream, meter, cut_after_s or 10, cut=bool(cut_after_s))
    return sum((part for _, part in parts), NO_USAGE)


ANTHROPIC = {
    "input_tokens": 1000,
    "cache_read_input_tokens": 20_000,
    "cache_creation_input_tokens": 400,
    "output_tokens": 60,
}
RESPONSES = {"input_tokens": 21_000, "input_tokens_details": {"cached_tokens": 20_000}, "output_tokens": 60}
CHAT = {"prompt_tokens": 21_000, "prompt_tokens_details": {"cached_tokens": 20_000}, "completion_tokens": 60}
GEMINI = {
    "promptTokenCount": 21_000,
    "cachedContentTokenCount": 20_000,
    "candidatesTokenCount": 20,
    "thoughtsTokenCount": 40,
}


@pytest.mark.parametrize(
    ("rates", "answer", "tokens"),
    [
        ("mine", {"usage": ANTHROPIC}, (1000, 20_000, 400, 60)),
        ("claude-haiku-4-5", {"usage": ANTHROPIC}, (1000, 20_000, 400, 60)),
        ("gpt-4o", {"usage": RESPONSES}, (1000, 20_000, 0, 60)),
        ("gpt-4o", {"usage": CHAT}, (1000, 20_000, 0, 60)),
        ("gpt-4o", {"usage": CHAT | {"total_tokens": 21_060}}, (1000, 20_000, 0, 60)),
        ("gpt-4o", {"usage": CHAT | {"total_tokens": 21_560}}, (1000, 20_000, 0, 560)),  # reasoning, as xAI has it
        ("gpt-4o", {"choices": [{"usage": CHAT}]}, (1000, 20_000, 0, 60)),
        ("mine", [{"message": {"usage": {"input_tokens": 21_400}}}, {"usage": ANTHROPIC}], (1000, 20_000, 400, 60)),
        ("mine", [{"message": {"usage": ANTHROPIC}}, {"usage": {"input_tokens": 0}}], (1000, 20_000, 400, 60)),
        ("gemini-3.1-pro-preview", {"usageMetadata": GEMINI}, (1000, 20_000, 0, 60)),
        (
            "gemini-3.1-pro-preview, long",
            {"usageMetadata": GEMINI | {"promptTokenCount": 320_000}},
            (300_000, 20_000, 0, 60),
        ),
    ],
)
def test_each_kind_of_token_has_its_own_price(rates, answer, tokens):
    fresh, read, written, output = tokens
    expected = Usage(fresh + read + written, output, read, written, sum(tokens), micro_usd_of(rates, *tokens))
    assert cost_of(rates.partition(",")[0], answer) == expected


@pytest.mark.parametrize(
    ("named", "usual", "for_an_hour"),
    [("claude-new=3,15", 3.75, 6), ("*=3,15,0.3,4", 4, 6), ("*=3,15,0.3,4,5", 4, 5), ("*=0,0", 0, 0)],
)
def test_custom_price_covers_the_one_hour_cache(named, usual, for_an_hour):
    written, price = Usage(3000, cache_write_tokens=3000), Prices("", [named]).of("claude-new")
    assert priced(written, price, 1000).micro_usd == 2000 * usual + 1000 * for_an_hour


@pytest.mark.parametrize("named", ["gpt-5.5=5,30", "gpt-5.6-cyber=12.5,75", "gpt-6-astra=10,50"])
def test_custom_price_equal_to_the_list_price_uses_the_listed_cache_rates(named):
    model, usage = named_price(named).model, Usage(6000, 60, 1000, 2000)
    assert priced(usage, Prices("", [named]).of(model)) == priced(usage, Prices("").of(model))


def test_one_hour_cache_usage_is_counted_in_litellm_format():
    details = {"cache_write_tokens": 400, "cache_creation_token_details": {"ephemeral_1h_input_tokens": 400}}
    usage = {"prompt_tokens": 400, "prompt_tokens_details": details, "completion_tokens": 1}
    assert cost_of("mine", {"usage": usage}).micro_usd == 400 * 6 + 7


def test_one_hour_cache_and_fast_tier_cost_more():
    hour = {"usage": ANTHROPIC | {"cache_creation": {"ephemeral_1h_input_tokens": 400}}}
    assert cost_of("claude-haiku-4-5", hour).micro_usd == micro_usd_of(
        "claude-haiku-4-5", 1000 + 2 * 400, 20_000, 0, 60
    )
    usual, fast = cost_of("gpt-6-sol", {"usage": RESPONSES}), {"service_tier": "priority"}
    assert cost_of("gpt-6-sol", {"usage": RESPONSES}, tier=fast).micro_usd > usual.micro_usd
    assert cost_of("gpt-6-sol", {"usage": RESPONSES, "service_tier": "default"}, tier=fast) == usual


@pytest.mark.parametrize("model", ["mine", "gpt-6-sol"])
@pytest.mark.parametrize("prompt", [21_000, 400_000])
def test_twelve_hour_cache_write_costs_twice_a_normal_write(model, prompt):
    def cost(written, long=0, read=0):
        lifetimes = {"ttl_30m_tokens": written - long, "ttl_12h_tokens": long}
        details = {"cached_tokens": read, "cache_write_tokens": written, "cache_write_tokens_details": lifetimes}
        return cost_of(model, {"usage": {"input_tokens": prompt, "input_tokens_details": details}}).micro_usd

    assert cost(prompt, prompt) == 2 * cost(prompt) > 2 * cost(0)
    assert cost(prompt, prompt // 2) == 1.5 * cost(prompt)
    assert cost(0, 1000, read=prompt) == cost(0, read=prompt)


def test_twelve_hour_cache_request_reserves_its_price():
    billing, size = Billing(Prices("", ["mine=3,7,0.5,4"]), OutputRate()), Size(1000, answer=10)
    body = json.dumps({"prompt_cache_options": {"ttl": "12h"}}).encode()
    upstream = Upstream(url="", headers={}, body=body, most_tokens=1, hide_usage=False, model="mine", size=size)
    assert billing.most(upstream).micro_usd == micro_usd_of("mine", 0, 0, 2 * size.prompt, 10)


def test_an_advisor_has_the_price_of_its_own_model():
    advice = {"type": "advisor_message", "model": "claude-opus-5-5", "input_tokens": 21_000, "output_tokens": 700}
    used = cost_of("claude-haiku-4-5", {"usage": ANTHROPIC | {"iterations": [ANTHROPIC, advice]}})
    own, advised = (
        micro_usd_of("claude-haiku-4-5", 1000, 20_000, 400, 60),
        micro_usd_of(advice["model"], 21_000, 0, 0, 700),
    )
    assert (used.total, used.unpriced_tokens, used.micro_usd) == (43_160, 0, own + advised)


@pytest.mark.parametrize(
    "answer",
    [
        {"usageMetadata": GEMINI | {"candidatesTokensDetails": [{"modality": "IMAGE", "tokenCount": 10}]}},
        {"usage": CHAT | {"completion_tokens_details": {"image_tokens": 10}}},
    ],
)
def test_an_image_in_an_answer_costs_more_than_text(answer):
    as_text = cost_of("gemini-3-pro-image-preview", {"usage": CHAT})
    assert cost_of("gemini-3-pro-image-preview", answer).micro_usd == as_text.micro_usd + 10 * (120 - 12)


def modalities(**counts):
    return [{"modality": name, "tokenCount": count} for name, count in counts.items()]


@pytest.mark.parametrize(
    ("model", "usage", "micro_usd"),
    [
        ("gpt-audio", {"prompt_tokens": 110, "prompt_tokens_details": {"audio_tokens": 100}}, 10 * 2.5 + 100 * 32),
        (  # at least 60 of the cached tokens are audio
            "gpt-realtime",
            {"prompt_tokens": 120, "prompt_tokens_details": {"audio_tokens": 100, "cached_tokens": 80}},
            40 * 32 + 80 * 0.4,
        ),
        (
            "gpt-realtime",
            {"promptTokenCount": 200, "cachedContentTokenCount": 100, "promptTokensDetails": modalities(AUDIO=100)}
            | {"cacheTokensDetails": modalities(TEXT=70, AUDIO=30)},
            30 * 4 + 70 * 32 + 100 * 0.4,
        ),
        (
            "gemini-embedding-2",
            {"promptTokenCount": 100, "promptTokensDetails": modalities(TEXT=10, VIDEO=50, IMAGE=20, DOCUMENT=20)},
            10 * 0.2 + 50 * 12 + 40 * 0.45,
        ),
        (
            "gemini-omni-flash-preview",
            {"promptTokenCount": 2, "candidatesTokenCount": 110, "candidatesTokensDetails": modalities(VIDEO=100)},
            2 * 1.5 + 10 * 9 + 100 * 17.5,
        ),
        (
            "sonar-deep-research",
            {"prompt_tokens": 1, "completion_tokens": 10, "citation_tokens": 100, "reasoning_tokens": 1000},
            2 + 10 * 8 + 100 * 2 + 1000 * 3,
        ),
    ],
)
def test_each_kind_of_token_is_charged_at_its_own_price(model, usage, micro_usd):
    url = "https://api.perplexity.ai" if model.startswith("sonar") else "http://127.0.0.1"
    assert cost_of(model, {"usage": usage}, url=url).micro_usd == micro_usd


def test_audio_is_charged_by_its_duration_where_the_table_says_so():
    usage = {"prompt_tokens": 10, "completion_tokens": 10, "prompt_audio_seconds": 60}
    assert cost_of("voxtral-small-latest", {"usage": usage}, url="https://api.mistral.ai").micro_usd == 1 + 4 + 4000


def test_a_request_with_audio_reserves_the_audio_prices():
    request = {"url": "", "headers": {}, "body": b"", "most_tokens": 1, "hide_usage": False, "model": "gpt-audio"}
    upstream = Upstream(**request, size=Size(unseen=True, answer=10))
    assert Billing(Prices(""), OutputRate()).most(upstream).micro_usd == 202_000 * 32 + 10 * 64


AUDIO = "A" * 60_000  # a minute at 6 kbit/s, the lowest bit rate of Opus
MISTRAL = "https://api.mistral.ai"


def size_with(part):
    return size_of([part], len(json.dumps(part)), 10, vendor_tools=False)


@pytest.mark.parametrize(
    ("part", "answer", "micro_usd"),
    [
        ({"inputaudio": {"data": AUDIO}}, {"usage": {"prompt_tokens": 100}}, 100 * 32),
        ({"mimetype": "audio/ogg", "data": AUDIO}, {"usage": {"prompt_tokens": 100}}, 100 * 32),
        ({"filedata": f"data:audio/ogg;base64,{AUDIO}"}, {"usage": {"prompt_tokens": 100}}, 100 * 32),
        ({"audiourl": {"url": "https://a.test/a"}}, {"usage": {"prompt_tokens": 100}}, 100 * 32),
        ({"inputaudio": {"data": AUDIO}}, {}, 1000 * 32),  # interrupted before the counts
        ({"mimetype": "application/pdf", "data": AUDIO}, {"usage": {"prompt_tokens": 100}}, 100 * 2.5),
        (
            {"inputaudio": {"data": AUDIO}},
            {"usage": {"prompt_tokens": 100, "prompt_tokens_details": {"text_tokens": 30}}},
            30 * 2.5 + 70 * 32,
        ),
        (
            {"inputaudio": {"data": AUDIO}},
            {"usage": {"prompt_tokens": 100, "prompt_tokens_details": {"audio_tokens": 10}}},
            90 * 2.5 + 10 * 32,
        ),
    ],
)
def test_a_prompt_with_audio_is_charged_as_audio_unless_the_server_divides_it(part, answer, micro_usd):
    assert cost_of("gpt-audio", answer, size=size_with(part)).micro_usd == micro_usd


IMAGE = {"mimetype": "image/png", "data": "AAAA"}
VIDEO = {"mimetype": "video/mp4", "data": "AAAA"}


@pytest.mark.parametrize(
    ("part", "counted", "micro_usd"),
    [
        ({"text": "video/mp4"}, {}, 30_000 * 0.2),
        (IMAGE, {}, 10_000 * 0.45 + 20_000 * 0.2),
        ({"url": "https://a.test/a.png"}, {}, 30_000 * 0.45),
        ({"mimetype": "application/pdf", "data": "AAAA"}, {}, 30_000 * 0.45),
        (VIDEO, {}, 30_000 * 12),
        ({"videourl": {"url": "https://a.test/a"}}, {}, 30_000 * 12),
        ({"filedata": "data:video/mp4;base64,AAAA"}, {}, 30_000 * 12),
        (VIDEO, {"AUDIO": 1000}, 1000 * 6.5 + 29_000 * 12),
        (VIDEO, {"VIDEO": 1000}, 1000 * 12 + 29_000 * 0.2),
        (IMAGE, {"IMAGE": 1000}, 1000 * 0.45 + 29_000 * 0.2),
        ({"mimetype": "text/plain", "data": "AAAA"}, {"TEXT": 30_000}, 30_000 * 0.2),
    ],
)
def test_images_and_video_are_charged_at_most_unless_the_server_counts_them(part, counted, micro_usd):
    answer = {"usageMetadata": {"promptTokenCount": 30_000, "promptTokensDetails": modalities(**counted)}}
    assert cost_of("gemini-embedding-2", answer, size=size_with(part)).micro_usd == micro_usd


DRAWN = {"images": [{"image_url": {"url": "data:image/png;base64,AAAA"}}]}


@pytest.mark.parametrize(
    ("message", "details", "micro_usd"),
    [
        ({"content": json.dumps(DRAWN)}, {}, 1000 * 12),
        (DRAWN, {}, 1000 * 120),
        ({"inlineData": {"mimeType": "image/png", "data": "AAAA"}}, {}, 1000 * 120),
        ({"functionCall": {"args": {"mime_type": "image/png"}}}, {}, 1000 * 12),
        (DRAWN, {"text_tokens": 300}, 300 * 12 + 700 * 120),
        (DRAWN, {"reasoning_tokens": 400}, 400 * 12 + 600 * 120),
        (DRAWN, {"image_tokens": 100}, 900 * 12 + 100 * 120),
    ],
)
def test_a_generated_image_is_charged_at_most_unless_the_server_counts_it(message, details, micro_usd):
    usage = {"prompt_tokens": 1, "completion_tokens": 1000, "completion_tokens_details": details}
    answer = {"choices": [{"message": message}], "usage": usage}
    assert cost_of("gemini-3-pro-image-preview", answer).micro_usd == 2 + micro_usd


def test_thoughts_are_not_charged_as_a_generated_image():
    answer = {"candidates": [{"content": {"parts": [{"inlineData": {"mimeType": "image/png", "data": "AAAA"}}]}}]}
    answer["usageMetadata"] = {"promptTokenCount": 1, "candidatesTokenCount": 600, "thoughtsTokenCount": 400}
    assert cost_of("gemini-3-pro-image-preview", answer).micro_usd == 2 + 400 * 12 + 600 * 120


def test_a_generated_image_is_estimated_if_the_server_counts_nothing():
    assert cost_of("gemini-3-pro-image-preview", {"choices": [{"message": DRAWN}]}).micro_usd == 1000 * 2 + 1600 * 120


@pytest.mark.long
def test_uncounted_audio_is_not_estimated_at_the_density_of_text(model, open_run):
    model.queue.append(Raw(200, [b"{}"]))
    run, part = open_run(), {"type": "input_audio", "input_audio": {"data": AUDIO}}
    run.http.post(MESSAGES, json=ASK | {"messages": [{"role": "user", "content": [part]}]})
    run.close()
    assert 60 * 32 <= run.usage[0] < 60 * 40  # Gemini counts 32 tokens a second


@pytest.mark.parametrize(("reported", "micro_usd"), [({}, 1 + 4000), ({"prompt_audio_seconds": 15}, 1 + 1000)])
def test_an_unreported_duration_is_estimated(reported, micro_usd):
    answer, size = {"usage": {"prompt_tokens": 10, **reported}}, size_with({"inputaudio": AUDIO})
    assert cost_of("voxtral-small-latest", answer, url=MISTRAL, size=size).micro_usd == micro_usd


@pytest.mark.parametrize(
    ("audio", "minutes"), [(AUDIO, 30), (AUDIO * 100, 100), ("https://a.test/a", 30)], ids=["short", "long", "link"]
)
def test_a_reservation_covers_a_price_by_duration(audio, minutes):
    request = {"url": MISTRAL, "headers": {}, "body": b"", "most_tokens": 1, "hide_usage": False}
    upstream = Upstream(**request, model="voxtral-mini-2602", size=size_with({"inputaudio": audio}))
    assert Billing(Prices(MISTRAL), OutputRate()).most(upstream).micro_usd >= minutes * 3000


def test_inconsistent_token_counts_are_still_priced():
    chance = random.Random(1)

    def counts(*names):
        return {name: chance.choice([-1, 0, 1, 500, 10**18, "7"]) for name in names if chance.random() < 0.7}

    for _ in range(200):
        usage = counts(*ANTHROPIC, "total_tokens", "ephemeral_1h_input_tokens")
        usage["iterations"] = [counts(*ANTHROPIC) | {"type": "advisor_message", "model": "claude-opus-5-5"}]
        usage["completion_tokens_details"] = counts("image_tokens", "audio_tokens", "reasoning_tokens")
        usage["prompt_tokens_details"] = counts("image_tokens", "audio_tokens")
        usage["cacheTokensDetails"] = [counts("tokenCount") | {"modality": kind} for kind in ("AUDIO", "IMAGE")]
        model = chance.choice(["claude-haiku-4-5", "gemini-3-pro-image-preview", "gpt-audio", "gpt-realtime"])
        assert cost_of(model, {"usage": usage}).micro_usd > 0


@pytest.mark.parametrize(
    ("url", "model", "known"),
    [
        ("https://api.deepseek.com", "deepseek-chat", True),
        ("http://localhost:11434", "deepseek-chat", False),
        ("http://localhost:11434", "gpt-oss-120b", False),
        ("http://localhost:4000", "anthropic/claude-haiku-4-5", True),
        ("https://api.openai.com", "claude-haiku-4-5", False),
        ("https://api.openai.com", "", False),
        ("https://api.anthropic.com", "claude-haiku-4-5[1m]", True),
        ("https://openrouter.ai/api/v1", "anthropic/claude-opus-4.6:nitro", True),
        ("https://generativelanguage.googleapis.com/v1beta/openai", "models/gemini-2.5-pro", True),
    ],
)
def test_price_depends_on_the_server_that_sells_the_model(url, model, known):
    assert (Prices(url).of(model) is not None) == known
    assert Prices(url, ["*=0,0"]).of(model) is not None
    assert Prices(url, ["mine[1m]=1,2"]).of("mine") is not None


@pytest.mark.long
def test_every_model_of_the_three_vendors_can_be_priced():
    names = [
        model.id
        for one in get_snapshot().providers
        if one.id in ("anthropic", "openai", "google")
        for model in one.models
    ]
    prices = [price for price in map(Prices("").of, names) if price is not None]
    assert len(prices) > 100
    kinds = {f"{way}_{kind}_tokens": 2 for way in ("input", "output") for kind in ("audio", "video", "image")}
    assert all(priced(Usage(300_000, 10, 100, 100), price, 50, kinds).priced_tokens == 300_010 for price in prices)


@pytest.mark.parametrize(
    "text", ["m", "m=1", "=1,2", "m=1,2,", "m=-1,2", "m=1,2,3,4,5,6", "m=$1,$2", "m=nan,1", "m=1,2\n"]
)
def test_a_malformed_price_says_how_to_write_one(text):
    with pytest.raises(ValueError, match="MODEL=INPUT,OUTPUT"):
        named_price(text)


def test_truncated_response_is_estimated_from_the_servers_observed_rate():
    pace = OutputRate()
    assert cost_of("local", {}, cut_after_s=300, pace=pace) == Usage(1000, 0)
    cost_of("local", {"usage": CHAT | {"completion_tokens": 20}}, pace=pace)  # in 10 s
    assert cost_of("local", {}, cut_after_s=300, pace=pace) == Usage(1000, 600)
    assert cost_of("local", {}, cut_after_s=300, pace=pace, size=Size(answer=50)) == Usage(1000, 50)


@pytest.mark.long
def test_node_does_not_load_the_price_table():
    line = "import sys, bootstrap.daemon.daemon, frontends.cli.main; sys.exit('genai_prices' in sys.modules)"
    subprocess.run([sys.executable, "-c", line], check=True)


@pytest.fixture(scope="module")
def served():
    with ScriptedModel() as model:
        with gateway(model_api="anthropic", model_url=model.url, prices=("mine=3,7",), vendor_tools=True) as open_run:
            yield model, open_run


@pytest.fixture
def model(served):
    served[0].requests.clear()
    served[0].queue.clear()
    return served[0]


@pytest.fixture
def open_run(served):
    return served[1]


def answer(output_tokens):
    return Raw(200, [json.dumps({"usage": {"input_tokens": 1000, "output_tokens": output_tokens}}).encode()])


@pytest.mark.long
def test_runs_of_a_borrower_share_its_dollar_quota(open_run, model):
    model.queue.extend([answer(1000)] * 9)  # a cent each
    quota = Quota("alice", 1, Limits(micro_usd=40_000), Usage(micro_usd=10_000))
    runs = [open_run(quota=quota), open_run(quota=quota)]
    assert [runs[turn % 2].http.post(MESSAGES, json=ASK).status_code for turn in range(5)] == [200] * 3 + [400] * 2
    assert [(run.close().limit, run.spent.micro_usd, run.spent.models) for run in runs] == [
        (True, 20_000, ("mine",)),
        (True, 10_000, ("mine",)),
    ]


@pytest.mark.long
def test_a_program_is_stopped_before_it_sees_that_the_quota_is_used_up(open_run, model):
    run = open_run(quota=Quota("dave", 1, Limits(tokens=1), NO_USAGE))
    tools = [{"name": "refund", "input_schema": {"type": "object"}}]
    assert run.http.post(MESSAGES, json=ASK | {"tools": tools}).status_code == 200
    assert run.http.post(MESSAGES, json=ASK).status_code == 400  # it offers no tools, unlike the agent's main work
    assert [failure.of_quota for failure in run.ended_by] == [True]


@pytest.mark.parametrize(
    ("limit", "of_task"),
    [({"max_micro_usd": 5}, True), ({"quota": Quota("bob", 1, Limits(micro_usd=5), NO_USAGE)}, False)],
)
def test_dollar_limit_reports_a_model_without_a_price(open_run, model, limit, of_task):
    run = open_run(**limit)
    assert mentions(run.http.post(MESSAGES, json=ASK | {"model": "other"}).text, "no price", "'other'")
    assert (run.close().of_task, len(run.ended_by), model.requests) == (of_task, 1, [])


@pytest.mark.long
def test_requests_with_images_run_in_parallel_within_the_default_quota(open_run, model):
    together = threading.Barrier(8, timeout=20)
    model.queue.extend([lambda _: Say(str(together.wait()))] * 8)
    image = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "A" * 1_000_000}}
    body = ASK | {"messages": [{"role": "user", "content": [image]}]}
    run = open_run(quota=Quota("carol", 1, Limits(None, 10_000_000, 2_000_000), NO_USAGE))
    with ThreadPoolExecutor(8) as threads:
        assert set(threads.map(lambda _: run.http.post(MESSAGES, json=body).status_code, range(8))) == {200}


def test_a_refusal_inside_a_stream_costs_nothing(open_run, model):
    model.queue.append(stream_of([{"type": "error", "error": {"type": "billing_error", "message": "no credit"}}]))
    run = open_run()
    run.http.post(MESSAGES, json=ASK | {"stream": True})
    assert (run.close() is not None, run.usage) == (True, (0, 0))


@pytest.mark.long
def test_a_request_without_an_answer_is_closed_when_its_agent_hangs_up():
    with socket.create_server(("127.0.0.1", 0)) as slow:
        slow.settimeout(30)
        with gateway(model_api="anthropic", model_url=f"http://127.0.0.1:{slow.getsockname()[1]}") as open_run:
            run, body = open_run(), json.dumps(ASK).encode()
            with socket.socket(socket.AF_UNIX) as agent:
                agent.connect(run.socket)
                agent.sendall(
                    b"POST /v1/messages HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body)
                )
                upstream = slow.accept()[0]
                upstream.settimeout(30)
                assert upstream.recv(4) == b"POST"
            with upstream:
                while upstream.recv(4096):
                    pass
            assert any(run.usage[0] for _ in patiently(20))
            assert (run.close(), run.usage[1]) == (None, 0)


@pytest.mark.parametrize("model", ["claude-sonnet-4-5", "gpt-5", "gemini-2.5-flash"])
def test_two_custom_rates_price_the_cache_as_the_vendor_does(model):
    listed, usage = Prices("").of(model), Usage(100_000, 50, 90_000, 5000)
    rates = (priced(one, listed).micro_usd / 1000 for one in (Usage(1000), Usage(0, 1000)))
    named = Prices("", ["{}-next={},{}".format(model, *rates)]).of(f"{model}-next")
    assert priced(usage, named) == priced(usage, listed)


@pytest.mark.long
def test_the_lender_is_told_once_what_is_removed_or_not_counted(model, caplog):
    tools = [{"name": "a", "input_schema": {}}, {"type": "abacus_2030"}, {"type": "run this\n\x1b[2J"}]
    body = {"model": "novel", "max_tokens": 9, "messages": [], "tools": tools, "speed": "fast"}
    counts = {"input_tokens": 5, "output_tokens": 1, "dream_tokens": 7, "unused_tokens": 0}
    with gateway(model_api="anthropic", model_url=model.url) as open_run:
        for _ in range(2):
            model.queue.append(Raw(200, [json.dumps({"usage": counts}).encode()]))
            run = open_run()
            assert run.http.post("/v1/messages", json=body, headers={"anthropic-mood": "calm"}).is_success
            run.http.post("/v2/messages", json=body)
            run.close()
    names = ["abacus_2030", "(unnamed)", "speed", "anthropic-mood", "novel", "dream_tokens", "/v2/messages"]
    told = [record.getMessage() for record in caplog.records if record.name == "zenmesh.agents"]
    assert all(name in line for name, line in zip(names, told, strict=True))


@pytest.mark.matrix
@pytest.mark.parametrize(
    "error",
    [
        {"type": "invalid_request_error", "details": {"error_code": "claude_code_version_too_old"}},
        {"message": "The 'gpt-9' model requires a newer version of Codex."},
    ],
)
def test_outdated_agent_is_a_lender_side_error(error):
    failure = failure_of(400, error, {}, "")
    assert (failure.of_task, "zenmesh lent update" in failure.remedy) == (False, True)
