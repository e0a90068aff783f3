"""The Makefile's installer takes its packages from where the user's pip does."""

from __future__ import annotations

import runpy

from tests.code.sources import ROOT


def test_uv_gets_the_settings_of_pip_and_no_index_of_its_own(tmp_path, monkeypatch):
    installer = runpy.run_path(str(ROOT / "packaging/install_locked.py"))
    (tmp_path / "pip.conf").write_text(
        "[global]\nquiet = 1\nindex-url = http://all.test\ncert = /file.pem\n[install]\nindex-url = http://own.test\n"
    )
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    monkeypatch.setenv("PIP_CERT", "/my certificates.pem")
    monkeypatch.setenv("UV_INDEX", "http://other.test")
    variables = installer["uv_environment"](installer["pip_settings"]())
    assert (variables["UV_DEFAULT_INDEX"], variables["SSL_CERT_FILE"]) == ("http://own.test", "/my certificates.pem")
    assert "UV_INDEX" not in variables
