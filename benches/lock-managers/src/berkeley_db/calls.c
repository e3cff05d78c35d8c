// The methods of Berkeley DB are pointers in a structure that only its header describes. These
// functions call them for `berkeley_db.rs`. Each returns 0, or the number of an error.

#include <db.h>

_Static_assert(sizeof(DB_LOCK) <= 3 * sizeof(uint64_t) && _Alignof(DB_LOCK) <= _Alignof(uint64_t),
               "a lock fits into the type that Rust has for it");

// Only locks, in the memory of this process, for any number of threads.
int bdb_open(DB_ENV **env) {
    int error = db_env_create(env, 0);
    if (error != 0) {
        return error;
    }
    error = (*env)->open(*env, NULL, DB_CREATE | DB_INIT_LOCK | DB_PRIVATE | DB_THREAD, 0);
    if (error != 0) {
        (*env)->close(*env, 0);
    }
    return error;
}

int bdb_close(DB_ENV *env) {
    return env->close(env, 0);
}

int bdb_new_locker(DB_ENV *env, uint32_t *locker) {
    return env->lock_id(env, locker);
}

int bdb_free_locker(DB_ENV *env, uint32_t locker) {
    return env->lock_id_free(env, locker);
}

int bdb_lock(DB_ENV *env, uint32_t locker, const void *key, uint32_t length, DB_LOCK *lock) {
    DBT object = {.data = (void *)key, .size = length};
    return env->lock_get(env, locker, 0, &object, DB_LOCK_WRITE, lock);
}

int bdb_unlock(DB_ENV *env, DB_LOCK *lock) {
    return env->lock_put(env, lock);
}

int bdb_unlock_all(DB_ENV *env, uint32_t locker) {
    DB_LOCKREQ request = {.op = DB_LOCK_PUT_ALL};
    return env->lock_vec(env, locker, 0, &request, 1, NULL);
}
