"""A draft follows the style of the commit log, without the log's text being sent."""

import pytest

from zenmesh.coding.conversation.drafts import form_of


@pytest.mark.parametrize(
    ("subject", "form"),
    [
        ("fix(cart)!: drop Acme (#12)", "fix(xxxx)!: xxxx Xxxx (#00)"),
        ("SHOP-7: Ändere 价格.", "XXXX-0: Xxxxxx xx."),
        ("acme leaves: say so", "xxxx xxxxxx: xxx xx"),
    ],
)
def test_subject_form_hides_everything_but_the_prefix(subject, form):
    assert form_of(subject) == form
