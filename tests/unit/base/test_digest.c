/* SHA-1 and SHA-256 against the FIPS 180-4 examples, and HMAC against all test cases of RFC 4231. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/digest.h"

static void check_digests(const void *data, size_t len, const char *sha1, const char *sha256) {
    char got[KW_SHA256_HEX + 1];
    kw_digest_sha1_hex(data, len, got);
    assert_string_equal(got, sha1);
    kw_digest_sha256_hex(data, len, got);
    assert_string_equal(got, sha256);
}

static void test_published_digests(void **state) {
    (void)state;
    check_digests("", 0, "da39a3ee5e6b4b0d3255bfef95601890afd80709",
                  "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855");
    check_digests("abc", 3, "a9993e364706816aba3e25717850c26c9cd0d89d",
                  "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    check_digests("abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq", 56,
                  "84983e441c3bd26ebaae4aa1f95129e5e54670f1",
                  "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1");
}

/* The digest that Redis documents for this script. */
static void test_script_digest_matches_redis(void **state) {
    (void)state;
    char got[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex("return 1", 8, got);
    assert_string_equal(got, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
}

struct vector {
    unsigned char key[131];
    size_t key_len;
    const char *data;
    size_t data_len;
    const char *mac; /* may be a prefix; only these digits are compared */
};

static void fill(struct vector *vector, int byte, size_t len) {
    memset(vector->key, byte, len);
    vector->key_len = len;
}

static void check_vector(const struct vector *vector) {
    unsigned char mac[KW_HMAC_SIZE];
    char hex[2 * KW_HMAC_SIZE + 1];
    kw_digest_hmac(vector->key, vector->key_len, vector->data, vector->data_len, mac);
    for (size_t i = 0; i < sizeof(mac); i++) snprintf(hex + 2 * i, 3, "%02x", mac[i]);
    hex[strlen(vector->mac)] = 0;
    assert_string_equal(hex, vector->mac);
}

static void test_rfc_4231(void **state) {
    (void)state;
    char dd[50], cd[50];
    memset(dd, 0xdd, sizeof(dd));
    memset(cd, 0xcd, sizeof(cd));
#define TEXT(t) .data = (t), .data_len = sizeof(t) - 1
    struct vector vectors[] = {
        {TEXT("Hi There"), .mac = "b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7"},
        {.key = "Jefe",
         .key_len = 4,
         TEXT("what do ya want for nothing?"),
         .mac = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"},
        {.data = dd, .data_len = 50, .mac = "773ea91e36800e46854db8ebd09181a72959098b3ef8c122d9635514ced565fe"},
        {.data = cd, .data_len = 50, .mac = "82558a389a443c0ea4cc819899f2083a85f0faa3e578f8077a2e3ff46729665b"},
        {TEXT("Test With Truncation"), .mac = "a3b6167473100ee06e0c796c2955552b"},
        {TEXT("Test Using Larger Than Block-Size Key - Hash Key First"),
         .mac = "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54"},
        {TEXT("This is a test using a larger than block-size key and a larger than block-size data. The key needs to "
              "be hashed before being used by the HMAC algorithm."),
         .mac = "9b09ffa71b942fcb27635fbcd5b0e944bfdc63644f0713938a7f51535c3a35e2"},
    };
#undef TEXT
    fill(&vectors[0], 0x0b, 20);
    fill(&vectors[2], 0xaa, 20);
    for (size_t i = 0; i < 25; i++) vectors[3].key[i] = (unsigned char)(i + 1);
    vectors[3].key_len = 25;
    fill(&vectors[4], 0x0c, 20);
    fill(&vectors[5], 0xaa, 131);
    fill(&vectors[6], 0xaa, 131);
    for (size_t i = 0; i < KW_ARRAY_LEN(vectors); i++) check_vector(&vectors[i]);
}

/* A node without a secret uses an empty key. */
static void test_empty_key(void **state) {
    (void)state;
    check_vector(
        &(struct vector){.data = "", .mac = "b613679a0814d9ec772f95d778c35fc5ff1697c493715653c6c712144292c5ad"});
    unsigned char mac[KW_HMAC_SIZE], same[KW_HMAC_SIZE];
    kw_digest_hmac(NULL, 0, "abc", 3, mac);
    kw_digest_hmac("", 0, "abc", 3, same);
    assert_memory_equal(mac, same, sizeof(mac));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_published_digests),
        cmocka_unit_test(test_script_digest_matches_redis),
        cmocka_unit_test(test_rfc_4231),
        cmocka_unit_test(test_empty_key),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
