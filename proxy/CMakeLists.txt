kw_library(kw_proxy_core DEPENDS kw_lua kw_meta_watch)
kw_program(keyway-proxy kw_proxy_core)
target_link_options(keyway-proxy PRIVATE ${lto_link_flags})
