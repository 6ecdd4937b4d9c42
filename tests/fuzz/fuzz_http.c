/* Fuzzes HTTP header and credential parsing. More input must never change a final result. */
#include "base/base.h"
#include "base/http/http.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct kw_http_login login;
    struct kw_http_request request;
    enum kw_http_status early = kw_http_parse(&request, (const char *)data, size / 2);
    enum kw_http_status status = kw_http_parse(&request, (const char *)data, size);
    KW_ASSERT(early == KW_HTTP_INCOMPLETE || early == status);
    if (status != KW_HTTP_OK) return 0;
    kw_http_host_is_dns_name(&request);
    if (kw_http_login(&request, &login)) KW_ASSERT(login.user.len + login.password.len < request.authorization.len);
    return 0;
}
