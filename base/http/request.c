/* HTTP request parsing. The head is small, so it is reparsed from the start whenever more bytes arrive. */
#include "base/http/request.h"

#include <arpa/inet.h>
#include <openssl/evp.h>
#include <stdio.h>

/* Like kw_arg_cut, but returns false if there is no `separator`. */
static bool split(struct kw_arg *rest, char separator, struct kw_arg *front) {
    size_t len = rest->len;
    *front = kw_arg_cut(rest, separator);
    return front->len < len;
}

static bool is_blank(char c) {
    return c == ' ' || c == '\t';
}

static struct kw_arg trimmed(struct kw_arg text) {
    while (text.len && is_blank(text.data[text.len - 1])) text.len--;
    while (text.len && is_blank(text.data[0])) text = (struct kw_arg){text.data + 1, text.len - 1};
    return text;
}

static bool next_line(struct kw_arg *rest, struct kw_arg *line) {
    if (!split(rest, '\n', line)) return false;
    if (line->len && line->data[line->len - 1] == '\r') line->len--;
    return true;
}

static enum kw_http_status parse_request_line(struct kw_http_request *request, struct kw_arg line) {
    struct kw_arg method, target;
    if (!split(&line, ' ', &method) || !split(&line, ' ', &target)) return KW_HTTP_BAD_REQUEST;
    if (!kw_arg_is(&line, "http/1.1") && !kw_arg_is(&line, "http/1.0")) return KW_HTTP_BAD_REQUEST;
    request->head_only = kw_arg_is(&method, "head");
    request->path = kw_arg_cut(&target, '?');
    return request->head_only || kw_arg_is(&method, "get") ? KW_HTTP_OK : KW_HTTP_BAD_METHOD;
}

static enum kw_http_status parse_header(struct kw_http_request *request, struct kw_arg line) {
    struct kw_arg name;
    if (!split(&line, ':', &name) || name.len == 0 || trimmed(name).len != name.len) return KW_HTTP_BAD_REQUEST;
    if (kw_arg_is(&name, "host")) request->host = trimmed(line);
    if (kw_arg_is(&name, "accept")) request->accept = trimmed(line);
    if (kw_arg_is(&name, "authorization")) request->authorization = trimmed(line);
    return KW_HTTP_OK;
}

enum kw_http_status kw_http_parse(struct kw_http_request *request, const char *bytes, size_t len) {
    struct kw_arg rest = {bytes, len < KW_HTTP_HEAD_MAX ? len : KW_HTTP_HEAD_MAX}, line;
    *request = (struct kw_http_request){0};
    /* Fail early on other protocols, such as TLS, which may never send a newline. */
    if (len > 0 && (bytes[0] < 'A' || bytes[0] > 'Z')) return KW_HTTP_BAD_REQUEST;
    for (bool first = true; next_line(&rest, &line); first = false) {
        if (line.len == 0) return KW_HTTP_OK;
        enum kw_http_status status = first ? parse_request_line(request, line) : parse_header(request, line);
        if (status != KW_HTTP_OK) return status;
    }
    return len < KW_HTTP_HEAD_MAX ? KW_HTTP_INCOMPLETE : KW_HTTP_TOO_LARGE;
}

bool kw_http_login(const struct kw_http_request *request, struct kw_http_login *login) {
    struct kw_arg encoded = request->authorization, scheme;
    if (!split(&encoded, ' ', &scheme) || !kw_arg_is(&scheme, "basic")) return false;
    int len = EVP_DecodeBlock((unsigned char *)login->decoded, (const unsigned char *)encoded.data, (int)encoded.len);
    if (len < 3) return false;
    /* OpenSSL counts the padding as bytes. */
    len -= (encoded.data[encoded.len - 1] == '=') + (encoded.data[encoded.len - 2] == '=');
    login->password = (struct kw_arg){login->decoded, (size_t)len};
    return split(&login->password, ':', &login->user);
}

bool kw_http_host_is_dns_name(const struct kw_http_request *request) {
    struct kw_arg authority = request->host, host = kw_arg_cut(&authority, ':');
    char text[INET_ADDRSTRLEN];
    struct in_addr address;
    if (host.len == 0 || host.data[0] == '[' || kw_arg_is(&host, "localhost")) return false;
    if (host.len >= sizeof(text)) return true;
    snprintf(text, sizeof(text), "%.*s", (int)host.len, host.data);
    return inet_pton(AF_INET, text, &address) != 1;
}
