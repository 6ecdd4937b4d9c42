/* Embeds the files of the status page. */
#include "base/status/page.h"

const unsigned char kw_page_index_html[] = {
#embed "page/index.html" suffix(, 0)
};

const unsigned char kw_page_style_css[] = {
#embed "page/style.css" suffix(, 0)
};

const unsigned char kw_page_icon_svg[] = {
#embed "page/icon.svg" suffix(, 0)
};

const unsigned char kw_page_main_js[] = {
#embed "page/main.js" suffix(, 0)
};

const unsigned char kw_page_model_js[] = {
#embed "page/model.js" suffix(, 0)
};

const unsigned char kw_page_panels_js[] = {
#embed "page/panels.js" suffix(, 0)
};

const unsigned char kw_page_charts_js[] = {
#embed "page/charts.js" suffix(, 0)
};

const unsigned char kw_page_view_js[] = {
#embed "page/view.js" suffix(, 0)
};
