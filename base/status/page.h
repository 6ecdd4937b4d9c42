/* The status page's assets from page/, in UTF-8. Each ends with a null byte. */
#pragma once

extern const unsigned char kw_page_index_html[], kw_page_style_css[], kw_page_icon_svg[], kw_page_main_js[],
    kw_page_model_js[], kw_page_panels_js[], kw_page_charts_js[], kw_page_view_js[];
