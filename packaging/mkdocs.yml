# The site that `make docs` builds. site_pages.py selects the pages and their order.
site_name: zenmesh
docs_dir: ../docs
site_dir: ../build/site
use_directory_urls: false
hooks: [site_pages.py]
plugins:
  - search
  - mkdocstrings: # generates docs/reference/python-api.md by parsing the source, without importing it
      handlers:
        python:
          paths: [..]
          options:
            allow_inspection: false
            docstring_style: null # docstrings are plain Markdown
            filters: ["!^_"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true # formatted by ruff, which is why the lock file includes it
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

strict: true # a warning fails the build
validation:
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
  omitted_files: ignore

theme:
  name: mkdocs
  color_mode: auto
  highlightjs: false # it would be loaded from another host
