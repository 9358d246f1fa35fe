<?php
// Reads lines of a type's name, a space and JSON. Decodes each with the generated type, and prints it as JSON again.

require 'docent/vendor/autoload.php';

use OpenAPI\Client\ObjectSerializer;

// PHP has no compiler, so this loads every generated file, and tries the patterns with which they check values.
set_error_handler(fn ($level, $message) => throw new ErrorException($message), E_WARNING);
foreach (glob('docent/lib/{,*/}*.php', GLOB_BRACE) as $file) {
    require_once $file;
    preg_match_all('/preg_match\(("\/.*?\/"), /', file_get_contents($file), $matches);
    foreach ($matches[1] as $literal) {
        preg_match(eval("return $literal;"), '');
    }
}

while ($line = fgets(STDIN)) {
    [$name, $text] = explode(' ', $line, 2);
    $value = ObjectSerializer::deserialize(json_decode($text), "\\OpenAPI\\Client\\Model\\$name");
    echo json_encode(ObjectSerializer::sanitizeForSerialization($value)), "\n";
}
