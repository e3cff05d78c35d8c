<?php
// What the manual's PHP recipe takes for granted.

function write_report(): void
{
    $observer = new Redis();
    $observer->connect('127.0.0.1', 7379);
    echo 'held ', $observer->exists('report'), "\n";
}

RECIPE(point)
