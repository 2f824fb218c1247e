"""Checks that the cloud SDKs respect the variables that isolate the tests."""

import os
import sys

import pytest

from cloud_environment import NO_CLOUD_ACCESS, isolate_environment
from real.programs import run_checked

# The audit hook exits before the operation starts, so even a failing test sends nothing.
FIND_DEFAULT_CREDENTIALS = """
import os, sys
import google.auth, pytest
from azure.core.exceptions import ClientAuthenticationError
from azure.identity import DefaultAzureCredential

def exit_on_network_access(event, arguments):
    if event in ("socket.getaddrinfo", "socket.gethostbyname", "socket.connect"):
        print(event, arguments, flush=True)
        os._exit(1)

sys.addaudithook(exit_on_network_access)
with pytest.raises(google.auth.exceptions.DefaultCredentialsError):
    google.auth.default()
with pytest.raises(ClientAuthenticationError):
    DefaultAzureCredential().get_token("https://storage.azure.com/.default")
"""


def test_cloud_variables_of_the_user_are_removed(monkeypatch):
    names = ["AWS_PROFILE", "AZURE_STORAGE_KEY", "IDENTITY_ENDPOINT", "GOOGLE_APPLICATION_CREDENTIALS", "HOME"]
    monkeypatch.setattr(os, "environ", dict.fromkeys(names, "value"))

    isolate_environment()

    del os.environ["STATE_DIRECTORY"]
    assert os.environ == {"HOME": "value", **NO_CLOUD_ACCESS}


@pytest.mark.suite("integration")
def test_child_process_finds_no_default_credentials_and_opens_no_connection():
    assert run_checked(sys.executable, "-c", FIND_DEFAULT_CREDENTIALS) == ""
