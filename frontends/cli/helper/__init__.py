"""The helper process behind `zenmesh.LocalFederation` and `Client.lend`. `zenmesh.client.helper` is its client."""
