//! Prints the result of a query: query sqlx|tokio-postgres QUERY URL

use sqlx::Connection;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let (query, url) = (args[2].as_str(), args[3].as_str());
    let result: String = if args[1] == "sqlx" {
        let mut connection = sqlx::PgConnection::connect(url).await?;
        sqlx::query_scalar(sqlx::AssertSqlSafe(query)).fetch_one(&mut connection).await?
    } else {
        let (client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        client.query_one(query, &[]).await?.get(0)
    };
    println!("{result}");
    Ok(())
}
