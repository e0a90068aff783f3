"""A draft follows the style of a log whose words stay at home."""

import pytest

from zenmesh.conversation.drafts import form_of


@pytest.mark.parametrize(
    ("subject", "form"),
    [
        ("fix(cart)!: drop Acme (#12)", "fix(xxxx)!: xxxx Xxxx (#00)"),
        ("SHOP-7: Ändere 价格.", "XXXX-0: Xxxxxx xx."),
        ("acme leaves: say so", "xxxx xxxxxx: xxx xx"),
    ],
)
def test_the_form_of_a_subject_has_only_its_kind(subject, form):
    assert form_of(subject) == form
