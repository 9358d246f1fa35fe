<?php
// Takes the place of Composer's vendor/autoload.php in a generated client, so that Guzzle comes from Debian.

require 'GuzzleHttp/autoload.php';

spl_autoload_register(function (string $class): void {
    $file = dirname(__DIR__) . '/' . strtr($class, ['OpenAPI\\Client' => 'lib', '\\' => '/']) . '.php';
    if (is_file($file)) {
        require_once $file;
    }
});
