// A PKCS#11 module in front of the module BEHIND. Each file in DIR/on turns one behavior on. Numbers are those of PKCS#11 2.40.
#include <dlfcn.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#define ON(name) (access(DIR "/on/" name, F_OK) == 0)

typedef unsigned long U;
typedef struct { U type; void *value; U length; } Field; // CK_ATTRIBUTE and CK_MECHANISM
typedef struct { char label[32], maker[32], model[16], serial[16]; U flags, sessions, open, rw_sessions; } TokenInfo;
typedef struct { char version[2]; void *f[68]; } Functions;

enum { TOKEN_INFO = 6, LOGIN = 18, ENCRYPT_INIT = 29, ENCRYPT = 30, SIGN_INIT = 42, GENERATE = 58, GENERATE_PAIR = 59, RANDOM = 64 };
enum { GENERAL_ERROR = 5, TYPE_INVALID = 0x12, VALUE_INVALID = 0x13, DATA_LEN_RANGE = 0x21, DEVICE_ERROR = 0x30, DEVICE_MEMORY = 0x31,
       MECHANISM_INVALID = 0x70, PIN_INCORRECT = 0xa0 };
enum { CKA_TOKEN = 1, CKA_KEY_TYPE = 0x100, CKA_DECRYPT = 0x105, CKA_VALUE_LEN = 0x161, CKK_GENERIC_SECRET = 0x10, CKK_SHA256_HMAC = 0x2b,
       CKM_SHA256_HMAC = 0x251, CKM_ECDSA = 0x1041, CKF_FINAL_TRY = 0x20000, CKF_LOCKED = 0x40000 };

static Functions *behind, front;
#define PASS(number, like) ((__typeof__(&like))behind->f[number])

static Field *find(Field *list, U n, U type) {
	for (U i = 0; i < n; i++)
		if (list[i].type == type) return &list[i];
	return 0;
}

static U token_info(U slot, TokenInfo *info) {
	U rv = PASS(TOKEN_INFO, token_info)(slot, info);
	if (ON("same-serial")) memset(info->serial, '0', sizeof info->serial);
	if (ON("final-try")) info->flags |= CKF_FINAL_TRY;
	if (ON("locked")) info->flags |= CKF_LOCKED;
	return rv;
}

static U login(U session, U user, char *pin, U n) {
	int fd = open(DIR "/logins", O_WRONLY | O_CREAT | O_APPEND, 0600);
	if (write(fd, "x", 1) != 1 || close(fd)) return GENERAL_ERROR;
	return ON("changed-pin") ? PIN_INCORRECT : PASS(LOGIN, login)(session, user, pin, n);
}

static U encrypt_init(U session, Field *mechanism, U key) {
	if (ON("no-gcm")) return MECHANISM_INVALID;
	if (ON("own-iv")) (**(char **)mechanism->value)++;
	return PASS(ENCRYPT_INIT, encrypt_init)(session, mechanism, key);
}

static U encrypt_once(U session, char *in, U n, char *out, U *length) {
	if (ON("short-gcm") && n > 16000) return DATA_LEN_RANGE;
	U rv = PASS(ENCRYPT, encrypt_once)(session, in, n, out, length);
	if (ON("appended-iv")) *length += 16;
	return rv;
}

static U sign_init(U session, Field *mechanism, U key) {
	if (mechanism->type == CKM_SHA256_HMAC && ON("no-hmac")) return MECHANISM_INVALID;
	if (mechanism->type == CKM_ECDSA && ON("no-ecdsa")) return MECHANISM_INVALID;
	while (mechanism->type == CKM_ECDSA && ON("held-signatures")) usleep(1000);
	return PASS(SIGN_INIT, sign_init)(session, mechanism, key);
}

static U generate(U session, Field *mechanism, Field *list, U n, U *key) {
	if (ON("device-error")) return DEVICE_ERROR;
	if (ON("full")) return DEVICE_MEMORY;
	if (ON("few-attributes") && find(list, n, CKA_DECRYPT)) return TYPE_INVALID;
	if (ON("stored-keys-only") && !*(char *)find(list, n, CKA_TOKEN)->value) return VALUE_INVALID;
	if (!ON("typed-hmac")) return PASS(GENERATE, generate)(session, mechanism, list, n, key);
	if (*(U *)find(list, n, CKA_KEY_TYPE)->value != CKK_SHA256_HMAC || find(list, n, CKA_VALUE_LEN)) return VALUE_INVALID;
	U generic = CKK_GENERIC_SECRET, length = 32;
	Field longer[n + 1];
	memcpy(longer, list, n * sizeof *list);
	find(longer, n, CKA_KEY_TYPE)->value = &generic;
	longer[n] = (Field){CKA_VALUE_LEN, &length, sizeof length};
	return PASS(GENERATE, generate)(session, mechanism, longer, n + 1, key);
}

static U generate_pair(U session, Field *mechanism, Field *public, U m, Field *private, U n, U *public_key, U *private_key) {
	if (ON("no-p256") || (ON("few-attributes") && find(private, n, CKA_DECRYPT))) return GENERAL_ERROR;
	return PASS(GENERATE_PAIR, generate_pair)(session, mechanism, public, m, private, n, public_key, private_key);
}

static U random_bytes(U session, char *out, U n) {
	return ON("device-error") ? DEVICE_ERROR : PASS(RANDOM, random_bytes)(session, out, n);
}

U C_GetFunctionList(Functions **list) {
	*list = &front;
	if (behind) return 0;
	void *module = dlopen(BEHIND, RTLD_NOW);
	if (!module || ((U (*)(Functions **))dlsym(module, "C_GetFunctionList"))(&behind)) return GENERAL_ERROR;
	front = *behind;
	front.f[TOKEN_INFO] = token_info;
	front.f[LOGIN] = login;
	front.f[ENCRYPT_INIT] = encrypt_init;
	front.f[ENCRYPT] = encrypt_once;
	front.f[SIGN_INIT] = sign_init;
	front.f[GENERATE] = generate;
	front.f[GENERATE_PAIR] = generate_pair;
	front.f[RANDOM] = random_bytes;
	return 0;
}
