# The site of `make docs`. site_pages.py gives it its pages and their order.
site_name: zenmesh
docs_dir: ../docs
site_dir: ../build/site
use_directory_urls: false
hooks: [site_pages.py]
plugins: [search]

strict: true # a warning fails the build
validation:
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
  omitted_files: ignore

theme:
  name: mkdocs
  color_mode: auto
  highlightjs: false # it would come from another host
