<?php
// The PHP libraries, from Debian's packages. `programs.py` describes the protocol. Each client is a process.

use Symfony\Component\Lock;
use Symfony\Component\Semaphore;

require 'Symfony/Component/Lock/autoload.php';
require 'Symfony/Component/Semaphore/autoload.php';

function openLock(Redis $redis, string $kind, string $name, float $ttl): array
{
    $lock = (new Lock\LockFactory(new Lock\Store\RedisStore($redis)))->createLock($name, $ttl);
    $acquire = $kind === 'read' ? $lock->acquireRead(...) : $lock->acquire(...);
    return [
        'try' => fn () => $acquire(false),
        'wait' => fn () => $acquire(true),
        'renew' => $lock->refresh(...),
        'release' => $lock->release(...),
    ];
}

function openSemaphore(Redis $redis, string $name, float $ttl, int $permits): array
{
    $factory = new Semaphore\SemaphoreFactory(new Semaphore\Store\RedisStore($redis));
    $semaphore = $factory->createSemaphore($name, $permits, 1, $ttl);
    return ['try' => $semaphore->acquire(...), 'renew' => $semaphore->refresh(...), 'release' => $semaphore->release(...)];
}

function serve($socket): void
{
    [$library, $kind, $name, $ttl, $permits, , $address] = explode(' ', trim(fgets($socket)));
    [$host, $port] = explode(':', $address);
    $redis = new Redis();
    $redis->connect($host, (int) $port);
    $lock = match ($library) {
        'symfony-lock' => openLock($redis, $kind, $name, $ttl / 1000),
        'symfony-semaphore' => openSemaphore($redis, $name, $ttl / 1000, (int) $permits),
    };
    $version = strtok(exec("dpkg-query --show --showformat='\${Version}' php-$library"), '+-');
    fwrite($socket, "yes $version\n");
    while ($request = fgets($socket)) {
        try {
            $reply = $lock[trim($request)]() === false ? 'no' : 'yes';
        } catch (Exception $error) {
            fwrite(STDERR, "$error\n");
            $reply = 'error ' . strtr($error->getMessage() . ' ' . $error->getPrevious()?->getMessage(), "\n", ' ');
        }
        fwrite($socket, "$reply\n");
    }
}

// An idle client waits for its next request without a limit.
ini_set('default_socket_timeout', '-1');
$listener = stream_socket_server('tcp://127.0.0.1:0');
echo explode(':', stream_socket_get_name($listener, false))[1], "\n";
$children = [];
while (true) {
    [$readable, $none] = [[STDIN, $listener], null];
    stream_select($readable, $none, $none, null);
    if (in_array(STDIN, $readable, true)) {
        break;
    }
    $socket = stream_socket_accept($listener);
    $child = pcntl_fork();
    if ($child === 0) {
        serve($socket);
        exit;
    }
    if ($child < 0) {
        throw new RuntimeException('fork has failed');
    }
    $children[] = $child;
    fclose($socket);
}
foreach ($children as $child) {
    posix_kill($child, SIGKILL);
}
