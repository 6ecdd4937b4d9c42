/*
 * OpenSSL's algorithms are fetched once and kept for the life of the process, because fetching is half the cost of a
 * short digest. SHA-1 of a script of 200 bytes takes 0.22 us this way. SHA1() and EVP_Q_digest() fetch at each call and
 * take 0.45 us (OpenSSL 3.0). Keeping a context between calls would save another 0.03 us.
 */
#include "base/digest.h"

#include <limits.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <pthread.h>

static EVP_MD *sha1, *sha256;

static void fetch(void) {
    sha1 = EVP_MD_fetch(NULL, "SHA1", NULL);
    sha256 = EVP_MD_fetch(NULL, "SHA256", NULL);
    KW_ASSERT(sha1 && sha256);
}

static void fetch_once(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, fetch);
}

static void write_hex(const unsigned char *digest, unsigned size, char *out) {
    static const char digits[] = "0123456789abcdef";
    for (unsigned i = 0; i < size; i++) {
        *out++ = digits[digest[i] >> 4];
        *out++ = digits[digest[i] & 15];
    }
    *out = 0;
}

static void digest_hex(const EVP_MD *algorithm, const void *data, size_t len, char *out) {
    unsigned char digest[EVP_MAX_MD_SIZE];
    unsigned size = 0;
    KW_ASSERT(EVP_Digest(data, len, digest, &size, algorithm, NULL) == 1);
    write_hex(digest, size, out);
}

void kw_digest_sha1_hex(const void *data, size_t len, char out[KW_SHA1_HEX + 1]) {
    fetch_once();
    digest_hex(sha1, data, len, out);
}

void kw_digest_sha256_hex(const void *data, size_t len, char out[KW_SHA256_HEX + 1]) {
    fetch_once();
    digest_hex(sha256, data, len, out);
}

struct kw_digest_sha256 *kw_digest_sha256_new(void) {
    fetch_once();
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    KW_ASSERT(context && EVP_DigestInit_ex(context, sha256, NULL) == 1);
    return (struct kw_digest_sha256 *)context;
}

void kw_digest_sha256_update(struct kw_digest_sha256 *state, const void *data, size_t len) {
    KW_ASSERT(EVP_DigestUpdate((EVP_MD_CTX *)state, data, len) == 1);
}

void kw_digest_sha256_finish(struct kw_digest_sha256 *state, char out[KW_SHA256_HEX + 1]) {
    unsigned char digest[EVP_MAX_MD_SIZE];
    unsigned size = 0;
    KW_ASSERT(EVP_DigestFinal_ex((EVP_MD_CTX *)state, digest, &size) == 1);
    EVP_MD_CTX_free((EVP_MD_CTX *)state);
    write_hex(digest, size, out);
}

void kw_digest_hmac(const void *key, size_t key_len, const void *data, size_t len, unsigned char mac[KW_HMAC_SIZE]) {
    fetch_once();
    KW_ASSERT(key_len <= INT_MAX && HMAC(sha256, key, (int)key_len, data, len, mac, NULL));
}
