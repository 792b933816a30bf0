//! A broker with other people's clients: pika, Celery, Spring Boot and OpenSSL.

mod long;
mod openssl;
mod pika;
mod shop;
mod traces;
mod tutorials;
